import { fingerprint } from '../report/trace.js'

/** One write to a key, made by the peer that owns the key. */
export interface Write {
  /** The sequence number of this write within its incarnation. */
  readonly order: number
  readonly atMs: number
  /** The hash of the value, or undefined if the key was deleted. */
  readonly hash: number | undefined
  /** When the value expires, in virtual milliseconds, or Infinity if it never does. */
  readonly deadlineMs: number
}

/** An event that a peer has published. */
export interface PublishedEvent {
  readonly event: string
  readonly hash: number
  readonly atMs: number
  /** When the event expires, in virtual milliseconds. Until then, peers that missed it can still fetch it. */
  readonly untilMs: number
}

/** Everything that a peer did between one start and the next stop or crash. */
export interface IncarnationRecord {
  /**
   * The incarnation numbers that the peer used during this run, usually just one. The list is empty until the first
   * number is known. A peer switches to a higher number if it learns that one of its earlier runs used the same number
   * or a higher one.
   */
  readonly incarnations: number[]
  readonly startedAtMs: number
  endedAtMs: number
  ended: 'crashed' | 'left' | undefined
  readonly keys: Map<string, Write[]>
  readonly events: PublishedEvent[]
  writes: number
  /** Whether the peer calls `believe`, and so can adopt other peers' values. */
  canAdopt: boolean
}

/** Records what each peer actually did, so that checks can compare it with what the other peers see. */
export class GroundTruth {
  /**
   * When the simulator last replayed a captured message, in virtual milliseconds. A replayed message can be arbitrarily
   * old.
   */
  lastReplayAtMs = -Infinity
  /** Keys that any peer ever set to the value `undefined`. A read cannot distinguish those from missing keys. */
  readonly keysSetToUndefined = new Set<string>()
  readonly #records = new Map<string, IncarnationRecord[]>()

  readonly #nowMs: () => number

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs
  }

  /**
   * Records that a peer started. If its incarnation number isn't known yet, add it later with {@link addIncarnation}.
   */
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

  /** Records an incarnation number for a running peer. */
  addIncarnation(peer: string, incarnation: number): void {
    this.getLatestRecord(peer)?.incarnations.push(incarnation)
  }

  /** Records that a peer crashed or left. */
  recordEnd(peer: string, how: 'crashed' | 'left'): void {
    const record = this.getLatestRecord(peer)
    if (record === undefined || record.ended !== undefined) return
    record.ended = how
    record.endedAtMs = this.#nowMs()
  }

  /** Records that a peer set one of its keys, or deleted it if `value` is undefined. */
  recordWrite(peer: string, key: string, value: Uint8Array | undefined, deadlineMs: number): void {
    const record = this.getLatestRecord(peer)
    if (record === undefined) return
    let writes = record.keys.get(key)
    if (writes === undefined) record.keys.set(key, (writes = []))
    writes.push({ order: record.writes++, atMs: this.#nowMs(), hash: value && fingerprint(value), deadlineMs })
  }

  /** Records that a peer published an event. */
  recordEvent(peer: string, event: string, value: Uint8Array, untilMs: number): void {
    this.getLatestRecord(peer)?.events.push({ event, hash: fingerprint(value), atMs: this.#nowMs(), untilMs })
  }

  /** Returns the record of a peer's latest incarnation, whether or not it is still running. */
  getLatestRecord(peer: string): IncarnationRecord | undefined {
    return this.#records.get(peer)?.at(-1)
  }

  /** Returns the record of an incarnation, or undefined if the peer never used this number. */
  record(peer: string, incarnation: number): IncarnationRecord | undefined {
    return this.#records.get(peer)?.findLast((record) => record.incarnations.includes(incarnation))
  }

  /** Returns a peer's records from `first` onward, or only the latest one if `first` is undefined. */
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
