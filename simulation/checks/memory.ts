import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { ViolationReporter } from './checker.js'

/**
 * Memory may grow by this fraction of the baseline, plus `slackBytes` for compiled code and the checks' own records.
 */
const maxGrowthRatio = 0.25
const slackBytes = 4 << 20

/** Checks that memory usage returns to its baseline when the cluster returns to its earlier state. */
export class MemoryLeakCheck {
  readonly #report: ViolationReporter
  readonly #measureBytes: () => number
  #baselineBytes = Infinity

  /** `measureBytes` returns the memory usage. The default is heap plus external memory after garbage collection. */
  constructor(report: ViolationReporter, measureBytes: () => number = measureMemoryAfterGC) {
    this.#report = report
    this.#measureBytes = measureBytes
  }

  measureBaseline(): void {
    this.#baselineBytes = this.#measureBytes()
  }

  /** Reports excessive growth. The cluster must be in the same state as when the baseline was measured. */
  compareWithBaseline(): void {
    const bytes = this.#measureBytes()
    const maxBytes = Math.round(this.#baselineBytes * (1 + maxGrowthRatio) + slackBytes)
    if (bytes > maxBytes) this.#report('memory comes back', [], `at most ${maxBytes} bytes`, `${bytes}`)
  }
}

function measureMemoryAfterGC(): number {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  // V8 frees unreachable buffers in the background, and the second collection waits for that to finish.
  collect()
  collect()
  const { heapUsed, external } = process.memoryUsage()
  return heapUsed + external
}
