import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Report } from './checker.js'

/** Tolerated growth: a share of the baseline, plus a constant for compiled code and the records of the checks. */
const growthMax = 0.25
const slackBytes = 4 << 20

/** Memory returns to its baseline when the cluster returns to its earlier state. */
export class Memory {
  readonly #report: Report
  readonly #heldBytes: () => number
  #baselineBytes = Infinity

  /** `heldBytes` measures the memory in use; default: heap and external memory after a garbage collection. */
  constructor(report: Report, heldBytes: () => number = bytesAfterGarbage) {
    this.#report = report
    this.#heldBytes = heldBytes
  }

  /** Measures the baseline. */
  begin(): void {
    this.#baselineBytes = this.#heldBytes()
  }

  /** Compares with the baseline. The cluster must be in the same state again. */
  end(): void {
    const bytes = this.#heldBytes()
    const most = Math.round(this.#baselineBytes * (1 + growthMax) + slackBytes)
    if (bytes > most) this.#report('memory comes back', [], `at most ${most} bytes`, `${bytes}`)
  }
}

function bytesAfterGarbage(): number {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  // V8 frees dead buffers in the background. The next collection waits for that.
  collect()
  collect()
  const { heapUsed, external } = process.memoryUsage()
  return heapUsed + external
}
