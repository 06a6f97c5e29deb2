import type { Effects, Notice, Send } from './effects.js'

/** Classes of traffic in the metrics: broadcasts, anti-entropy, and failure detection. */
export type TrafficClass = 'news' | 'repair' | 'liveness'

/** Messages and bytes of one class. */
export interface ClassTraffic {
  messages: number
  bytes: number
}

/** New counters for each class. */
export function noTraffic(): Record<TrafficClass, ClassTraffic> {
  return { news: { messages: 0, bytes: 0 }, repair: { messages: 0, bytes: 0 }, liveness: { messages: 0, bytes: 0 } }
}

const nothing: Effects = { sends: [], notices: [], links: undefined, drops: [] }

/** Collects effects until the host drains them. */
export class EffectQueue {
  readonly sent = noTraffic()
  /** Number of calls to `reject`. */
  rejected = 0
  /** Undefined while there are none, so that idle calls allocate nothing. */
  #effects: Effects | undefined

  send(kind: TrafficClass, to: string, via: Send['via'], parts: readonly Uint8Array[]): number {
    let bytes = 0
    for (const part of parts) bytes += part.length
    const sent = this.sent[kind]
    sent.messages++
    sent.bytes += bytes
    this.#collected.sends.push({ to, via, parts })
    return bytes
  }

  notify(notice: Notice): void {
    this.#collected.notices.push(notice)
  }

  /** Counts and reports a message that was dropped. */
  reject(from: string, reason: string): void {
    this.rejected++
    this.notify({ kind: 'rejected', from, reason })
  }

  link(names: readonly string[]): void {
    this.#collected.links = names
  }

  drop(name: string): void {
    this.#collected.drops.push(name)
  }

  get isEmpty(): boolean {
    return this.#effects === undefined
  }

  drain(): Effects {
    const effects = this.#effects ?? nothing
    this.#effects = undefined
    return effects
  }

  get #collected(): Effects {
    return (this.#effects ??= { sends: [], notices: [], links: undefined, drops: [] })
  }
}
