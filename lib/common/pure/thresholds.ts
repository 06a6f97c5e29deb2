/**
 * Inner thresholds that short runs never cross. The random search lowers them, as FoundationDB's simulation does with
 * its knobs; see `test/search/thresholds.ts`. They apply to all peers of the process, so change them only while
 * no peer exists. None is part of the wire format, and no receiver checks one.
 */
export const thresholds = {
  /** Entries that expire, are removed or are reported as removed in one turn of the event loop; see `slices.ts`. */
  sliceSteps: 1_000,

  // ---- tables

  /** A page of a column has 2 to this power cells; see `columns.ts`. */
  pageBits: 16,
  /** Fewer replaced entries are not worth a sweep of a log. */
  minReplacedEntries: 64,
  /** Less deleted memory is not worth a compaction of a key index. */
  minDeletedBytes: 1_024,
  /** Rows that each change adds to a rehash or to a sweep of a log. With fewer than 8, a hash table could fill up. */
  maintenanceRows: 16,
  /** Largest chunk that several values share. */
  maxChunkBytes: 64 << 10,
  /** Bounds on a block of events. */
  maxBlockEvents: 512,
  maxBlockBytes: 64 << 10,
  /** Messages from this size on keep the values of their events, so that these are not copied. */
  minSharedBytes: 16 << 10,

  // ---- scratch memory and caches

  /** Largest buffer that a writer keeps after `lend`. */
  maxReusedBufferBytes: 64 << 10,
  /** Above this size the encoder's buffer is released after use. */
  maxScratchBytes: 1 << 20,
  /** Identities of members that the peers of one process share. */
  maxIdentities: 1 << 15,

  // ---- sending

  /** Size of a message over a connection. Frames up to this size are not split, so batches keep their order. */
  broadcastBatchBytes: 60 << 10,
  transferBatchBytes: 16 << 10,
  /** Most bytes that a transfer sends of each unknown log before the others begin. */
  initialLogBytes: 512,
  /** Bound on parallel transfers. Further partners ask again later. */
  maxTransfers: 32,
  /**
   * Backlog from which a connection counts as congested: less urgent messages wait or take another route. Transfers
   * pause at half of it, so the marks at which a transport reports `drained` follow from it.
   */
  highWaterMarkBytes: 256 << 10,
  /** Up to this many live peers, the origin sends its datagrams to each of them itself. */
  maxDirectPeers: 64,
  /** Marks that record when own updates were sent, for flow control. */
  maxUpdateMarks: 400,
  /** Most entries under one signature. The wire format allows no more than 256. */
  maxSignedBatch: 256,

  // ---- repair and membership

  /** Bounds on the sections that wait for earlier entries. */
  maxParkedSections: 256,
  maxParkedBytes: 1 << 20,
  /** Bound on the recent changes that are remembered. */
  maxRecentChanges: 256,
  /** Logs listed in a heartbeat: recent changes, so that a peer notices what it missed. */
  maxHeartbeatLogs: 8,
  /** Own summaries that are remembered. */
  maxSummaries: 64,
  /** Bound on the exchanges in progress, and on the differences to look into. */
  maxExchanges: 256,
  /** Unknown peers contacted between two regular exchanges. The bound matters because a sender can claim any name. */
  maxUnknownPeers: 16,
  /** Dead members contacted in one check. */
  maxDeadProbes: 16,
  /** Bound on the forgotten incarnations that are remembered. Late messages cannot bring these back. */
  maxForgottenMembers: 4_096,
  /** Bound on the oversized entries of one log that are remembered. Beyond it, later entries are not relayed. */
  maxOmissions: 4_096,
  /** Peers that are asked at a time: by a peer that leaves, and by one that has slept. */
  maxQueriedPeers: 64,

  // ---- shared tables

  /** Most keys of a table in its small form; see `small-table-keys.ts`. */
  maxSmallTableKeys: 32,
  /** Fewer abandoned rows of small tables are not worth a new pool. */
  minAbandonedRows: 1_024,
  /** Most shares of a counter that a read sums. A counter with more keeps its sum. */
  maxSummedShares: 4,
  /** How long a log keeps a record, so that it can repair a lost broadcast. */
  recordRetentionMs: 1_500,
  /** About the most fingerprints in one request for entries. The source holds them until it has answered. */
  maxFingerprints: 100_000,
  /** Most entries that are examined in one tick for release 1.1.0, so that none stalls the process. */
  maxLegacyCopies: 2_000,

  // ---- persistence

  /** A frame ends once its entries reach this size. Damage to a file loses whole frames. */
  persistFrameBytes: 32 << 10,
  /** About how much of a file is read or written in one turn of the event loop. */
  persistChunkBytes: 128 << 10,
  /** A file is compacted when it exceeds twice the size of its snapshot by this much. */
  persistSlackBytes: 1 << 20,
  /** Fewer changed keys are always appended, instead of being saved as a new snapshot. */
  minUnsavedKeys: 16_384,

  // ---- calls

  /** First size of a table of calls; a power of two. */
  minSerialSlots: 16,
  /** Most serials in one message. */
  maxListedSerials: 8_192,
  /** Bounds on the unacknowledged bytes of large values for one peer. */
  minWindowBytes: 256 << 10,
  maxWindowBytes: 1 << 20,
  /** Bytes of a large value that are joined in one turn of the event loop. */
  maxAssembledBytes: 256 << 10,
  /** Names of services whose bytes are cached. */
  maxServiceNames: 1_024,
}

export type Threshold = keyof typeof thresholds

/** How often each threshold has taken effect in this process. */
export const crossings = Object.fromEntries(Object.keys(thresholds).map((name) => [name, 0])) as Record<
  Threshold,
  number
>
