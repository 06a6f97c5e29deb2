import type { Threshold } from '../../lib/common/pure/thresholds.js'

/** Lowered values for the thresholds that only matter with `persistShared`. */
export const loweredPersistenceThresholds = {
  persistFrameBytes: [1, 100, 4_096],
  persistChunkBytes: [1, 64, 4_096],
  persistSlackBytes: [1, 512, 8_192],
  minUnsavedKeys: [1, 4, 16],
} satisfies Partial<Record<Threshold, readonly number[]>>

/**
 * Lowered values for the library's internal thresholds, which let short runs exceed them. All guarantees must hold with
 * any combination of these values.
 */
export const loweredThresholds: Record<
  Exclude<Threshold, keyof typeof loweredPersistenceThresholds>,
  readonly number[]
> = {
  sliceSteps: [1, 3, 32],
  pageBits: [2, 4, 6],
  minReplacedEntries: [0, 2, 8],
  minDeletedBytes: [0, 64, 256],
  maintenanceRows: [8],
  maxChunkBytes: [16, 128, 1_024],
  maxBlockEvents: [1, 3, 16],
  maxBlockBytes: [16, 256, 2_048],
  minSharedBytes: [1, 256, 2_048],
  maxReusedBufferBytes: [1, 32, 256],
  maxScratchBytes: [1_024, 8_192, 16_384],
  maxIdentities: [1, 4, 16],
  broadcastBatchBytes: [256, 2_048, 8_192],
  transferBatchBytes: [256, 2_048, 8_192],
  initialLogBytes: [1, 128],
  maxTransfers: [1, 2, 4],
  highWaterMarkBytes: [2_048, 8_192, 32_768],
  maxDirectPeers: [0, 2, 5],
  maxUpdateMarks: [2, 16],
  maxSignedBatch: [1, 3, 16],
  maxParkedSections: [0, 1, 4],
  maxParkedBytes: [256, 4_096],
  maxRecentChanges: [1, 4],
  maxHeartbeatLogs: [1, 2],
  maxSummaries: [1, 4],
  // These values are fairly high, because a joining peer has an exchange in progress with each of its seeds.
  maxExchanges: [16, 32],
  maxUnknownPeers: [1, 2],
  maxDeadProbes: [1, 2],
  // These values must exceed the number of peers that a single fault affects. If more peers than this are forgotten,
  // old state can reappear by design.
  maxForgottenMembers: [16, 64],
  maxOmissions: [1, 16],
  maxQueriedPeers: [1, 3],
  maxSmallTableKeys: [1, 2, 4],
  minAbandonedRows: [0, 8],
  maxSummedShares: [0, 1],
  recordRetentionMs: [0, 500],
  maxFingerprints: [64, 1_024],
  minSerialSlots: [1, 2, 4],
  maxListedSerials: [1, 3],
  minWindowBytes: [1_024, 49_152],
  maxWindowBytes: [49_152, 131_072],
  maxAssembledBytes: [1, 65_536],
  maxServiceNames: [1, 2],
}
