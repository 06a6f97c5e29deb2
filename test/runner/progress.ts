import type { Report } from './report.js'

interface Output {
  readonly isTTY?: boolean
  readonly columns?: number
  write(text: string): unknown
}

const eraseLine = '\r\u001B[K'

/** Shows test progress on a single terminal line. It prints nothing to a pipe or a file. */
export class Progress {
  readonly #output: Output
  readonly #timer: NodeJS.Timeout | undefined

  /** @param reports a live list, which grows as test processes start */
  constructor(output: Output, reports: readonly Report[], files: number) {
    this.#output = output
    if (!output.isTTY) return
    const beganAt = Date.now()
    const sum = (count: (report: Report) => number): number => reports.reduce((all, each) => all + count(each), 0)
    this.#timer = setInterval(() => {
      const line = [
        `${sum(({ times }) => times.size)} of ${files} files`,
        `${sum(({ passed }) => passed)} passed`,
        `${sum(({ failures }) => failures.length)} failed`,
        `${Math.floor((Date.now() - beganAt) / 1_000)} s`,
      ].join(', ')
      // Truncate the line, because a wrapped line can't be erased.
      output.write(eraseLine + line.slice(0, (output.columns || 80) - 1))
    }, 500)
  }

  /** Erases the line so that other output can be printed. The next update redraws it below that output. */
  erase(): void {
    if (this.#output.isTTY) this.#output.write(eraseLine)
  }

  end(): void {
    clearInterval(this.#timer)
    this.erase()
  }
}
