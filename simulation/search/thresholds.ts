import type { Threshold } from '../../lib/common/pure/thresholds.js'

/** Small values of the thresholds that only matter with `persistShared`. */
export const smallPersistenceValues = {
  persistFrameBytes: [1, 100, 4_096],
  persistChunkBytes: [1, 64, 4_096],
  persistSlackBytes: [1, 512, 8_192],
  unsavedKeysMin: [1, 4, 16],
} satisfies Partial<Record<Threshold, readonly number[]>>

/** Values of the inner thresholds that short runs cross. Peers must keep all guarantees with any mix of them. */
export const smallValues: Record<Exclude<Threshold, keyof typeof smallPersistenceValues>, readonly number[]> = {
  sliceSteps: [1, 3, 32],
  pageBits: [2, 4, 6],
  replacedMin: [0, 2, 8],
  deletedBytesMin: [0, 64, 256],
  upkeepRows: [8],
  chunkBytesMax: [16, 128, 1_024],
  blockEventsMax: [1, 3, 16],
  blockBytesMax: [16, 256, 2_048],
  sharedBytesMin: [1, 256, 2_048],
  lentBytesMax: [1, 32, 256],
  scratchBytesMax: [1_024, 8_192, 16_384],
  identitiesMax: [1, 4, 16],
  broadcastBatchBytes: [256, 2_048, 8_192],
  transferBatchBytes: [256, 2_048, 8_192],
  introductionBytes: [1, 128],
  transfersMax: [1, 2, 4],
  queuedBytesHigh: [2_048, 8_192, 32_768],
  directPeersMax: [0, 2, 5],
  updateMarksMax: [2, 16],
  signedBatchMax: [1, 3, 16],
  parkedMax: [0, 1, 4],
  parkedBytesMax: [256, 4_096],
  recentChangesMax: [1, 4],
  heartbeatLogsMax: [1, 2],
  summariesMax: [1, 4],
  // A newcomer has one exchange with each seed in progress.
  exchangesMax: [16, 32],
  strangersMax: [1, 2],
  deadProbesMax: [1, 2],
  // Beyond this bound old state can return by design, so it stays above what one fault affects.
  forgottenMax: [16, 64],
  omissionsMax: [1, 16],
  askedMax: [1, 3],
  fewKeysMax: [1, 2, 4],
  abandonedRowsMin: [0, 8],
  summedSharesMax: [0, 1],
  recordsKeptMs: [0, 500],
  fingerprintsMax: [64, 1_024],
  copiedMax: [1, 3, 16],
  serialSlotsMin: [1, 2, 4],
  listedSerialsMax: [1, 3],
  windowBytesMin: [1_024, 49_152],
  windowBytesMax: [49_152, 131_072],
  assembledBytesMax: [1, 65_536],
  serviceNamesMax: [1, 2],
}
