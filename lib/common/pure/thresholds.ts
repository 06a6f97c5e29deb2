/**
 * Internal thresholds that short runs would never reach. The random search lowers them, as FoundationDB's simulation
 * does with its knobs (see `test/search/thresholds.ts`). They apply to all peers in the process, so change them
 * only while no peer exists. None is part of the wire format, and no receiver enforces one.
 */
export const thresholds = {
  /**
   * The number of entries that are expired, removed or reported as removed per event loop iteration. See `slices.ts`.
   */
  sliceSteps: 1_000,

  // ---- Tables

  /** The base-2 logarithm of the number of cells in a column page. See `columns.ts`. */
  pageBits: 16,
  /** Minimum number of replaced entries before a log is swept. */
  minReplacedEntries: 64,
  /** Minimum amount of deleted memory before a key index is compacted. */
  minDeletedBytes: 1_024,
  /**
   * The number of rows by which each change advances a rehash or a log sweep. With fewer than 8, a hash table could
   * fill up.
   */
  maintenanceRows: 16,
  /** Maximum size of a memory chunk that several values share. */
  maxChunkBytes: 64 << 10,
  /** Maximum number of events in a block, and maximum size of a block in bytes. */
  maxBlockEvents: 512,
  maxBlockBytes: 64 << 10,
  /**
   * Events in a message of at least this size reference the message's memory, instead of having their values copied.
   */
  minSharedBytes: 16 << 10,

  // ---- Scratch memory and caches

  /** The largest buffer that a writer retains after `lend`. */
  maxReusedBufferBytes: 64 << 10,
  /** Above this size the encoder's buffer is released after use. */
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
  /** Maximum number of bytes that a transfer sends from each unknown log before it starts on the other logs. */
  initialLogBytes: 512,
  /** Maximum number of concurrent transfers. Additional partners retry later. */
  maxTransfers: 32,
  /**
   * The backlog at which a connection is considered congested, so that less urgent messages wait or take another route.
   * Transfers pause at half of it, so the transport's high- and low-water marks are derived from it.
   */
  highWaterMarkBytes: 256 << 10,
  /** With up to this many live peers, a writer sends its datagrams directly to each of them. */
  maxDirectPeers: 64,
  /** Maximum number of records of when local updates were sent, which are used for flow control. */
  maxUpdateMarks: 400,
  /** Maximum number of entries covered by one signature. The wire format allows at most 256. */
  maxSignedBatch: 256,

  // ---- Repair and membership

  /** Maximum number and total size of the sections that are buffered until earlier entries arrive. */
  maxParkedSections: 256,
  maxParkedBytes: 1 << 20,
  /** Maximum number of recent changes to remember. */
  maxRecentChanges: 256,
  /** Maximum number of recently changed logs listed in a heartbeat, which lets a peer notice updates that it missed. */
  maxHeartbeatLogs: 8,
  /** Maximum number of this peer's own summaries to remember. */
  maxSummaries: 64,
  /** Maximum number of exchanges in progress, and of detected gaps waiting to be repaired. */
  maxExchanges: 256,
  /**
   * Maximum number of unknown peers to contact between two regular exchanges. The limit matters because a sender can
   * claim any name.
   */
  maxUnknownPeers: 16,
  /** Maximum number of dead members to contact in one check. */
  maxDeadProbes: 16,
  /** Maximum number of forgotten incarnations to track, so that late messages can't bring them back. */
  maxForgottenMembers: 4_096,
  /** Maximum number of oversized entries to track per log. Beyond it, later entries aren't relayed. */
  maxOmissions: 4_096,
  /** Maximum number of peers that are queried concurrently by a peer that is leaving or has resumed after a suspend. */
  maxQueriedPeers: 64,

  // ---- Shared tables

  /** Maximum number of keys that a table stores in its compact form. See `SmallTableKeys`. */
  maxSmallTableKeys: 32,
  /** Minimum number of abandoned small-table rows before their pool is rebuilt. */
  minAbandonedRows: 1_024,
  /** Maximum number of counter shares that are summed on each read. A counter with more shares caches its total. */
  maxSummedShares: 4,
  /** How long a log keeps a record, so that it can repair a lost broadcast. */
  recordRetentionMs: 1_500,
  /**
   * Approximate maximum number of fingerprints in one request for entries. The source keeps them in memory until it has
   * responded.
   */
  maxFingerprints: 100_000,
  /**
   * Maximum number of entries examined per tick for compatibility with release 1.1.0, so that no tick stalls the
   * process.
   */
  maxLegacyCopies: 2_000,

  // ---- Persistence

  /** A file frame is closed once its entries reach this size. File corruption loses whole frames. */
  persistFrameBytes: 32 << 10,
  /** Approximately how much of a file is read or written per event loop iteration. */
  persistChunkBytes: 128 << 10,
  /** A file is compacted when it exceeds twice the size of its snapshot by this much. */
  persistSlackBytes: 1 << 20,
  /** If fewer keys than this have changed, they are always appended instead of being saved as a new snapshot. */
  minUnsavedKeys: 16_384,

  // ---- Calls

  /** The initial capacity of a call table. It must be a power of two. */
  minSerialSlots: 16,
  /** Maximum number of serials in one message. */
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
export const crossings = Object.fromEntries(Object.keys(thresholds).map((name) => [name, 0])) as Record<
  Threshold,
  number
>
