import { fingerprint } from '../report/trace.js'

/** One change of a key by its owner. */
export interface Write {
  /** Rises with every change of this incarnation. */
  readonly order: number
  readonly atMs: number
  /** Hash of the value. Undefined: the key was deleted. */
  readonly hash: number | undefined
  /** Virtual time of expiry, milliseconds; Infinity: never. */
  readonly deadlineMs: number
}

/** An event that a peer has published. */
export interface PublishedEvent {
  readonly event: string
  readonly hash: number
  readonly atMs: number
  /** End of its lifetime, virtual milliseconds. Until then, peers that missed it can still fetch it. */
  readonly untilMs: number
}

/** Everything that a peer did between one start and the next stop or crash. */
export interface IncarnationRecord {
  /**
   * Incarnation numbers. Usually one; empty until the first is known. A peer takes a higher number when it learns that
   * an earlier incarnation had the same or a higher one.
   */
  readonly incarnations: number[]
  readonly startedAtMs: number
  endedAtMs: number
  ended: 'crashed' | 'left' | undefined
  readonly keys: Map<string, Write[]>
  readonly events: PublishedEvent[]
  writes: number
  /** Whether it calls `believe`, and so may adopt values of other peers. */
  canAdopt: boolean
}

/** What each peer really did. Checks compare it with the state of the other peers. */
export class GroundTruth {
  /** When a recorded message was last sent again, virtual milliseconds. Such a message can be of any age. */
  replayedAtMs = -Infinity
  /** Keys that any peer ever set to the value `undefined`. A read cannot distinguish those from missing keys. */
  readonly keysSetToUndefined = new Set<string>()
  readonly #records = new Map<string, IncarnationRecord[]>()

  readonly #nowMs: () => number

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs
  }

  /** A peer starts. Its incarnation can follow later, by {@link addIncarnation}. */
  recordStart(peer: string, incarnation?: number): void {
    let records = this.#records.get(peer)
    if (records === undefined) this.#records.set(peer, (records = []))
    records.push({
      incarnations: incarnation === undefined ? [] : [incarnation],
      startedAtMs: this.#nowMs(),
      endedAtMs: Infinity,
      ended: undefined,
      keys: new Map(),
      events: [],
      writes: 0,
      canAdopt: false,
    })
  }

  /** A running peer has this incarnation number. */
  addIncarnation(peer: string, incarnation: number): void {
    this.current(peer)?.incarnations.push(incarnation)
  }

  /** A peer ends. */
  ended(peer: string, how: 'crashed' | 'left'): void {
    const record = this.current(peer)
    if (record === undefined || record.ended !== undefined) return
    record.ended = how
    record.endedAtMs = this.#nowMs()
  }

  /** A peer sets one of its keys, or deletes it if `value` is undefined. */
  recordWrite(peer: string, key: string, value: Uint8Array | undefined, deadlineMs: number): void {
    const record = this.current(peer)
    if (record === undefined) return
    let writes = record.keys.get(key)
    if (writes === undefined) record.keys.set(key, (writes = []))
    writes.push({ order: record.writes++, atMs: this.#nowMs(), hash: value && fingerprint(value), deadlineMs })
  }

  /** A peer publishes an event. */
  recordEvent(peer: string, event: string, value: Uint8Array, untilMs: number): void {
    this.current(peer)?.events.push({ event, hash: fingerprint(value), atMs: this.#nowMs(), untilMs })
  }

  /** Record of the latest incarnation of a peer, running or not. */
  current(peer: string): IncarnationRecord | undefined {
    return this.#records.get(peer)?.at(-1)
  }

  /** Record of an incarnation. Undefined: there never was one with this number. */
  record(peer: string, incarnation: number): IncarnationRecord | undefined {
    return this.#records.get(peer)?.findLast((record) => record.incarnations.includes(incarnation))
  }

  /** A record and all later ones of its peer. Without `first`, only the latest. */
  recordsFrom(peer: string, first: IncarnationRecord | undefined): IncarnationRecord[] {
    const records = this.#records.get(peer) ?? []
    return records.slice(first === undefined ? -1 : records.lastIndexOf(first))
  }

  /** Whether any peer ever set the key to the value with this hash. */
  wasSet(key: string, hash: number): boolean {
    for (const records of this.#records.values()) {
      if (records.some((record) => record.keys.get(key)?.some((write) => write.hash === hash))) return true
    }
    return false
  }
}
