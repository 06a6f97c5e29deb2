import { readFile } from 'node:fs/promises'
import { resolve } from 'node:path'
import { createDebug } from '../common/debug.js'
import { channels } from '../diagnostics.js'
import { parseAddress } from '../net/address/address.js'
import { checkFormat, currentFormat, StoredFile } from '../common/disk/stored.js'
import type { Clock } from '../common/time/clock.js'

const log = createDebug('telepathine:snapshot')

/** The state that a peer keeps across restarts. */
export interface SnapshotContent {
  /** The most recently used incarnation. */
  readonly incarnation: number
  /** The peers that were last known to be alive. After a restart, they are used as additional seeds. */
  readonly peers: readonly string[]
}

/** Writes are delayed this long, so that several changes are saved together. */
const writeDelayMs = 1_000
/** Maximum number of peers to store. More would slow down rejoining. */
const maxStoredPeers = 64

/** Stores a {@link SnapshotContent} in a file. A corrupt file is treated as missing. */
export class Snapshot {
  readonly #path: string
  readonly #file: StoredFile

  /**
   * @param current returns the content to write
   * @param onError called when a write fails; consecutive identical errors are reported only once
   */
  constructor(path: string, clock: Clock, current: () => SnapshotContent, onError: (error: Error) => void) {
    this.#path = resolve(path)
    const text = (): string => {
      const { incarnation, peers } = current()
      return JSON.stringify({ ...currentFormat('snapshot'), incarnation, peers: peers.slice(0, maxStoredPeers) })
    }
    this.#file = new StoredFile({ kind: 'snapshot', path: this.#path, text, onError, clock })
  }

  /**
   * Reads the file.
   * @throws TelepathineError `ERR_OPTION` if the file is from a newer release, because its incarnation would otherwise
   *   be lost
   */
  async load(): Promise<SnapshotContent> {
    const saved = await this.#read()
    const loaded = channels['telepathine:snapshot:loaded']
    if (loaded.hasSubscribers) loaded.publish({ file: this.#path, ...saved })
    return saved
  }

  async #read(): Promise<SnapshotContent> {
    const empty = { incarnation: 0, peers: [] }
    let content: unknown
    try {
      content = JSON.parse(await readFile(this.#path, 'utf8'))
    } catch (error) {
      log('%s cannot be used: %s', this.#path, error)
      return empty
    }
    checkFormat('snapshot', this.#path, content)
    return parseSnapshot(content) ?? empty
  }

  /** Schedules a write after a change. */
  scheduleWrite(): void {
    this.#file.scheduleWrite(writeDelayMs)
  }

  /** Writes immediately, and resolves after the attempt. Never rejects: a failed write is reported and retried. */
  flush(): Promise<void> {
    return this.#file.flush()
  }

  /** Cancels a scheduled write or retry. */
  cancel(): void {
    this.#file.cancelWrite()
  }
}

function parseSnapshot(content: unknown): SnapshotContent | undefined {
  const { incarnation, peers } = (content ?? {}) as Partial<Record<keyof SnapshotContent, unknown>>
  if (!Number.isSafeInteger(incarnation) || !Array.isArray(peers)) return undefined
  return { incarnation: incarnation as number, peers: peers.filter(isAddress).slice(0, maxStoredPeers) }
}

function isAddress(value: unknown): value is string {
  try {
    parseAddress(value, 1)
    return true
  } catch {
    return false
  }
}
