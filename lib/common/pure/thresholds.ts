/**
 * Internal thresholds that short runs would never reach. Randomized simulation tests lower them, as FoundationDB's
 * simulation does with its knobs (see `test/search/thresholds.ts`). They apply to all peers in the process, so change
 * them only while no peer exists. None is part of the wire format, and no receiver enforces one.
 */
export const thresholds = {
  /**
   * The number of entries that are expired, removed or reported as removed per event loop iteration. See `slices.ts`.
   */
  sliceSteps: 1_000,

  // ---- Tables

  /** Columns are stored in pages of `2 ** pageBits` cells. See `columns.ts`. */
  pageBits: 16,
  /** Minimum number of overwritten entries before a log is compacted. */
  minReplacedEntries: 64,
  /** Minimum amount of deleted memory before a key index is compacted. */
  minDeletedBytes: 1_024,
  /**
   * Rehashing and log compaction are incremental, and each write advances them by this many rows. With fewer than 8, a
   * hash table could fill up.
   */
  maintenanceRows: 16,
  /** Maximum size of a memory chunk that several values share. */
  maxChunkBytes: 64 << 10,
  /** A log stores events in blocks. These are the maximum number of events per block, and its maximum size in bytes. */
  maxBlockEvents: 512,
  maxBlockBytes: 64 << 10,
  /**
   * Events in a message of at least this size reference the message's memory, instead of having their values copied.
   */
  minSharedBytes: 16 << 10,

  // ---- Scratch memory and caches

  /** The largest buffer that a binary message writer keeps for reuse. A larger one is released by `lend`. */
  maxReusedBufferBytes: 64 << 10,
  /** The value encoder's buffer is released after use if it has grown beyond this size. */
  maxScratchBytes: 1 << 20,
  /** Maximum number of member identities in the cache that all peers in a process share. */
  maxIdentities: 1 << 15,

  // ---- Sending

  /**
   * The size of a broadcast or transfer message on a connection. Frames of this size aren't split, so batches stay in
   * order.
   */
  broadcastBatchBytes: 60 << 10,
  transferBatchBytes: 16 << 10,
  /**
   * Maximum number of bytes that a bulk transfer first sends from each log that the receiver doesn't know yet, before
   * it moves on to the other logs.
   */
  initialLogBytes: 512,
  /** Maximum number of concurrent bulk transfers. Any other peers that request one retry later. */
  maxTransfers: 32,
  /**
   * The backlog at which a connection is considered congested, so that less urgent messages wait or take another route.
   * Transfers pause at half of it, so the transport's high- and low-water marks are derived from it.
   */
  highWaterMarkBytes: 256 << 10,
  /** With up to this many live peers, a writer sends its datagrams directly to each of them. */
  maxDirectPeers: 64,
  /** Maximum number of checkpoints that flow control keeps, each recording when a version of the local log was sent. */
  maxUpdateMarks: 400,
  /** Maximum number of entries covered by one signature. The wire format allows at most 256. */
  maxSignedBatch: 256,

  // ---- Repair and membership

  /** Maximum number and total size of the sections that are buffered until earlier entries arrive. */
  maxParkedSections: 256,
  maxParkedBytes: 1 << 20,
  /** Maximum number of recently changed members that the member list remembers. */
  maxRecentChanges: 256,
  /** Maximum number of recently changed logs listed in a heartbeat, which lets a peer notice updates that it missed. */
  maxHeartbeatLogs: 8,
  /** Maximum number of recent values of this peer's state summary to remember. */
  maxSummaries: 64,
  /** Maximum number of anti-entropy exchanges in progress, and of detected gaps waiting to be repaired. */
  maxExchanges: 256,
  /**
   * Maximum number of unknown peers to contact between two scheduled anti-entropy exchanges. The limit matters because
   * a sender can claim any name.
   */
  maxUnknownPeers: 16,
  /** Maximum number of dead members to contact in one check. */
  maxDeadProbes: 16,
  /** Maximum number of forgotten incarnations to track, so that late messages can't bring them back. */
  maxForgottenMembers: 4_096,
  /**
   * Maximum number of entries per log that are tracked as skipped for exceeding a local size limit. Beyond it, later
   * entries aren't relayed.
   */
  maxOmissions: 4_096,
  /** Maximum number of peers that are queried concurrently by a peer that is leaving or has resumed after a suspend. */
  maxQueriedPeers: 64,

  // ---- Shared tables

  /** Maximum number of keys that a table stores in its compact form. See `SmallTableKeys`. */
  maxSmallTableKeys: 32,
  /** Minimum number of unused rows before the row pool that small tables share is rebuilt. */
  minAbandonedRows: 1_024,
  /** Maximum number of counter shares that are summed on each read. A counter with more shares caches its total. */
  maxSummedShares: 4,
  /**
   * How long a write to a shared table stays in its writer's log, so that a peer that missed the broadcast can fetch
   * it.
   */
  recordRetentionMs: 1_500,
  /**
   * Approximate maximum number of entry hashes (fingerprints) that a peer sends in one table repair request. The
   * responding peer keeps them in memory until it has sent the missing entries.
   */
  maxFingerprints: 100_000,
  /**
   * Maximum number of table entries examined per tick when copying them for peers on release 1.1.0, so that no tick
   * stalls the process.
   */
  maxLegacyCopies: 2_000,

  // ---- Persistence

  /**
   * Entries are saved to disk in frames, and a frame ends once it reaches this size. File corruption loses whole
   * frames.
   */
  persistFrameBytes: 32 << 10,
  /** Approximately how much of a file is read or written per event loop iteration. */
  persistChunkBytes: 128 << 10,
  /** A file is compacted when it is this many bytes larger than twice the size of its snapshot. */
  persistSlackBytes: 1 << 20,
  /** If fewer keys than this have changed, they are always appended instead of being saved as a new snapshot. */
  minUnsavedKeys: 16_384,

  // ---- Calls

  /**
   * The initial capacity of a `SerialTable`, which looks up calls by their serial number. It must be a power of two.
   */
  minSerialSlots: 16,
  /** Maximum number of call serial numbers listed in one message. */
  maxListedSerials: 8_192,
  /** Minimum and maximum size of the window for unacknowledged bytes of large values sent to one peer. */
  minWindowBytes: 256 << 10,
  maxWindowBytes: 1 << 20,
  /** Maximum number of bytes of a large value that are reassembled per event loop iteration. */
  maxAssembledBytes: 256 << 10,
  /** Maximum number of service names whose encoded bytes are cached. */
  maxServiceNames: 1_024,
}

export type Threshold = keyof typeof thresholds

/** How often each threshold has taken effect in this process. */
export const thresholdHits = Object.fromEntries(Object.keys(thresholds).map((name) => [name, 0])) as Record<
  Threshold,
  number
>
