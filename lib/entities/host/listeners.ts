import type { Call } from '../../work/types.js'

/** The listeners to the keys of one shard. Each is a stream, which ends where events may be missing. */
export class Listeners {
  readonly #counts: { listeners: number }
  /** By key, with the functions that end their streams. */
  readonly #streams = new Map<string, Map<Call, () => void>>()

  constructor(counts: { listeners: number }) {
    this.#counts = counts
  }

  /** Resolves when the stream ends. */
  add(key: string, call: Call): Promise<void> {
    const streams = this.#streams.get(key) ?? new Map<Call, () => void>()
    this.#streams.set(key, streams)
    this.#counts.listeners++
    return new Promise((resolve) => {
      const end = (): void => {
        if (!streams.delete(call)) return
        if (streams.size === 0) this.#streams.delete(key)
        this.#counts.listeners--
        resolve()
      }
      streams.set(call, end)
      call.signal.addEventListener('abort', end)
      call.emit(true).catch(end)
    })
  }

  publish(key: string, event: Uint8Array): void {
    for (const [call, end] of this.#streams.get(key) ?? []) call.emit(event).catch(end)
  }

  end(key: string): void {
    for (const end of this.#streams.get(key)?.values() ?? []) end()
  }

  endAll(): void {
    for (const key of this.#streams.keys()) this.end(key)
  }
}
