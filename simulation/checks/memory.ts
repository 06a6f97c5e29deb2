import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { ReportViolation } from './checker.js'

/** Tolerated growth: a share of the baseline, plus a constant for compiled code and the records of the checks. */
const maxGrowthRatio = 0.25
const slackBytes = 4 << 20

/** Memory returns to its baseline when the cluster returns to its earlier state. */
export class MemoryLeakCheck {
  readonly #report: ReportViolation
  readonly #heldBytes: () => number
  #baselineBytes = Infinity

  /** `heldBytes` measures the memory in use; default: heap and external memory after a garbage collection. */
  constructor(report: ReportViolation, heldBytes: () => number = measureMemoryAfterGC) {
    this.#report = report
    this.#heldBytes = heldBytes
  }

  /** Measures the baseline. */
  measureBaseline(): void {
    this.#baselineBytes = this.#heldBytes()
  }

  /** Compares with the baseline. The cluster must be in the same state again. */
  compareWithBaseline(): void {
    const bytes = this.#heldBytes()
    const maxBytes = Math.round(this.#baselineBytes * (1 + maxGrowthRatio) + slackBytes)
    if (bytes > maxBytes) this.#report('memory comes back', [], `at most ${maxBytes} bytes`, `${bytes}`)
  }
}

function measureMemoryAfterGC(): number {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  // V8 frees dead buffers in the background. The next collection waits for that.
  collect()
  collect()
  const { heapUsed, external } = process.memoryUsage()
  return heapUsed + external
}
