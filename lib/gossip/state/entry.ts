/** Kinds of log entries, as numbered on the wire. */
export const Kind = {
  /** A key has a value. The empty key holds the peer's metadata. */
  set: 0,
  /** A key was deleted, or its lifetime ended. */
  tombstone: 1,
  /** An event. It is delivered once, and kept for a while for peers that missed it. */
  event: 2,
  /** The owner suspects another peer. */
  suspect: 3,
  /** The owner declares another peer dead. */
  dead: 4,
  /** The owner refutes a suspicion with a higher heartbeat. */
  alive: 5,
  /** The owner leaves. */
  leave: 6,
} as const

export type Kind = (typeof Kind)[keyof typeof Kind]

/** Highest kind that this release knows. Entries of later kinds are stored under a {@link reservedKey}. */
export const kindMax = Kind.leave

/** Added to the kind on the wire if the entry has a lifetime. */
export const timedFlag = 0x80

/**
 * On the wire, in place of the kind: a value or an event that exceeds a limit of the receiver, and is left out. Only
 * for receivers that announced the addition `omissions`.
 */
export const omittedSet = 0x7d
export const omittedEvent = 0x7e

/** The kind that the first byte of a record stands for. */
export function kindOfHead(head: number): number {
  const kind = head & ~timedFlag
  return kind === omittedSet ? Kind.set : kind === omittedEvent ? Kind.event : kind
}

const reservedPrefix = '\0\u0001'
/** Length of the prefix that {@link reservedKey} adds. */
export const reservedLength = reservedPrefix.length + 1

/**
 * Key under which an entry of a later kind is stored. So peers that do not know the kind can store, replace and relay
 * the entry like any value. Its owner can also write it as a plain `set` of this key.
 */
export function reservedKey(kind: number, key: string): string {
  return reservedPrefix + String.fromCharCode(kind) + key
}

/**
 * Whether an event is also for peers that join later: its version minus its number among the events is odd. Relays keep
 * both, so the mark survives peers of older releases and the signature of the entry. Only owners that announced the
 * addition `newcomers` number their events in this way.
 */
export function isForNewcomers(version: number, sequence: number): boolean {
  return (version - sequence) % 2 !== 0
}

/**
 * Whether a key belongs to a shared table: its name begins with a NUL and a capital letter. A log holds such a record
 * only until it has spread; see `lib/gossip/tables/retention.ts`.
 */
export function isShared(key: string): boolean {
  // The length check comes first: after one read past the end of a key, V8 would use a slow `charCodeAt` here.
  if (key.length < 2 || key.charCodeAt(0) !== 0) return false
  const letter = key.charCodeAt(1)
  return letter >= 0x41 && letter <= 0x5a
}

/**
 * Whether a key is one of the library's own, such as a service of the dispatcher. Such a key may exceed
 * `maxStateBytes`. Keys that hold users' data may not: escaped own keys, shared tables and presence.
 */
export function isInternalKey(key: string): boolean {
  return key === '' || (key.charCodeAt(0) === 0 && !isShared(key) && key[1] !== '\0' && key[1] !== 'p')
}

export function isPresence(key: string): boolean {
  return key.charCodeAt(0) === 0 && key[1] === 'p'
}

/** Block of memory with the encoded values of many entries, end to end. */
export interface ValueChunk {
  readonly bytes: Uint8Array
  /** Caches `bytes.buffer`, whose getter takes as long as making a view. */
  readonly buffer: ArrayBufferLike
  used: number
  live: number
  /** Whether the chunk's values end with a proof; see `lib/gossip/signing/log-signature.ts`. */
  readonly signed: boolean
}

/** One versioned entry of a log, as it is written or read. The owner's next entry for the same key replaces it. */
export class Entry {
  key: string
  version: number
  kind: Kind
  /** Whether the entry was replaced before it was signed. */
  gone = false
  /** Number among all events of the owner; 0 if it is not an event. */
  sequence = 0
  /** Location of the encoded value; see `value-heap.ts`. */
  chunk: ValueChunk | undefined = undefined
  offset = 0
  length = 0
  /** When it expires, on the local clock; Infinity: never. For tombstones: when they can be collected. */
  deadline = Infinity
  /** Location of the encoded key, if the reader has asked for it. It is valid until the table changes. */
  keyPage: Uint8Array | undefined = undefined
  keyStart = 0
  keyEnd = 0

  constructor(kind: Kind, key: string, version: number, deadline: number) {
    this.kind = kind
    this.key = key
    this.version = version
    this.deadline = deadline
  }

  /** Whether this event is also for peers that join later. */
  get isForNewcomers(): boolean {
    return isForNewcomers(this.version, this.sequence)
  }
}

/** Reads the entries of an empty log. */
export const noEntries = (): Entry | undefined => undefined
