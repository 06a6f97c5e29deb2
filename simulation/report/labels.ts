/** Maps the JSON key of each scenario metric to its label and unit in the text report. */
const labels = {
  scenario: ['scenario'],
  seed: ['seed'],
  peers: ['peers'],
  loss: ['packet loss', '%'],
  steps: ['steps'],
  convergedMs: ['time to converge after the faults', 'ms'],
  virtualMs: ['simulated time', 'ms'],
  wallMs: ['real time', 'ms'],
  converged: ['converged'],
  violations: ['violated invariants'],
  trace: ['trace'],
  // The `maps` scenario.
  equalStampLosses: ['values lost to the known issue with equal timestamps'],
  // The `converge` and `idle` scenarios.
  updates: ['updates'],
  p50Ms: ['median latency', 'ms'],
  p99Ms: ['99th percentile latency', 'ms'],
  maxMs: ['maximum latency', 'ms'],
  messagesPerPeerPerUpdate: ['cost per update', 'messages per peer'],
  assembledMs: ['time to form the cluster', 'ms'],
  bytesPerPeerPerSecond: ['traffic', 'bytes/s per peer'],
  messagesPerPeerPerSecond: ['message rate', 'messages/s per peer'],
  newsBytes: ['broadcast traffic', 'bytes/s per peer'],
  repairBytes: ['anti-entropy traffic', 'bytes/s per peer'],
  livenessBytes: ['heartbeat traffic', 'bytes/s per peer'],
  stepsPerVirtualSecond: ['simulator workload', 'steps per simulated second'],
  wallVirtualSecondsPerSecond: ['simulated time per real second', 's'],
  wallVirtualSecondsPerCpuSecond: ['simulated time per CPU second', 's'],
  // The `crash` scenario.
  crashes: ['crashes'],
  detectP50Ms: ['median time until all detect a crash', 'ms'],
  detectMaxMs: ['longest time until all detect a crash', 'ms'],
  detectWithStallsMaxMs: ['longest time including their stalls', 'ms'],
  falseDeaths: ['running peers declared dead'],
  falseVerdicts: ['such declarations by all observers'],
  peerHours: ['observed time', 'peer-hours'],
  // The `join` scenario.
  joins: ['joins'],
  knowsAllP50Ms: ['median time until a new peer has all keys', 'ms'],
  knowsAllMaxMs: ['longest time until a new peer has all keys', 'ms'],
  knownByAllP50Ms: ['median time until all know a new peer', 'ms'],
  knownByAllMaxMs: ['longest time until all know a new peer', 'ms'],
  // The `churn` scenario.
  changes: ['membership changes'],
  up: ['peers running after the changes'],
  remembered: ['dead peer records kept too long'],
  // The `partition` scenario.
  partedSeconds: ['duration of the partition', 's'],
  splitMs: ['time to detect the partition', 'ms'],
  togetherMs: ['time to rejoin after the partition', 'ms'],
  // The `overload` scenario.
  seconds: ['duration of the overload', 's'],
  accepted: ['updates accepted'],
  slowed: ['updates accepted with backpressure'],
  refused: ['updates rejected'],
  spreadPerPeerPerSecond: ['throughput', 'updates/s per peer'],
  staleP50Ms: ['median staleness', 'ms'],
  staleP99Ms: ['99th percentile staleness', 'ms'],
  staleMaxMs: ['worst staleness', 'ms'],
  staleLateP50Ms: ['median staleness in the last quarter', 'ms'],
  staleP50Share: ['median relative staleness', '% of the duration'],
  staleMaxShare: ['worst relative staleness', '% of the duration'],
  acceptedFairness: ['accepted from the slowest waiting writer', '% of the fastest'],
  spreadFairness: ['delivered from the slowest writer', '% of the fastest'],
  newsBytesPerPeerPerSecond: ['broadcast traffic', 'bytes/s per peer'],
  repairBytesPerPeerPerSecond: ['anti-entropy traffic', 'bytes/s per peer'],
  movedPerNewByte: ['bytes transferred per new byte'],
  cutOff: ['peers that consider another dead'],
  // The `gray` scenario.
  faultSeconds: ['duration of each fault', 's'],
  // The `dispatch` scenario.
  calls: ['calls'],
  begun: ['handlers started'],
  outcomes: ['calls ending with'],
} as const satisfies Readonly<Record<string, readonly [label: string, unit?: string]>>

/** A single value, or a set of named counts. */
type Metric = number | string | boolean | Readonly<Record<string, number>>

/** The results of a run. Using a metric that has no entry in `labels` is a compile error. */
export type ScenarioMetrics = { readonly [Key in keyof typeof labels]?: Metric }

/** Returns each metric's label and formatted value. A set of named counts produces one row per name. */
export function labelMetrics(figures: ScenarioMetrics): [label: string, value: string][] {
  return Object.entries(figures).flatMap(([key, figure]): [string, string][] => {
    const [label, unit = ''] = labels[key as keyof ScenarioMetrics]
    if (typeof figure === 'string') return [[label, figure]]
    if (typeof figure === 'boolean') return [[label, figure ? 'yes' : 'no']]
    if (typeof figure === 'number') return [[label, formatWithUnit(figure, unit)]]
    return Object.entries(figure).map(([name, count]) => [`${label} ${name}`, formatWithUnit(count, unit)])
  })
}

/** Formats a number for display. If the unit starts with `%`, `value` is a fraction from 0 to 1. */
export function formatWithUnit(value: number, unit: string): string {
  const shown = unit.startsWith('%') ? value * 100 : value
  const digits = shown < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 }
  return `${shown.toLocaleString('en', digits)} ${unit}`.trimEnd()
}
