/** Reads the TAP output of one test process. */

/** A process that runs several files prints a TAP comment with this prefix and the path before each file. */
export const fileMarker = 'file: '

/** A skip reason with this prefix means that the test needs something that isn't installed. */
const missingDependencyPrefix = 'LEFT OUT'

export interface Failure {
  /** The path to the failure, made up of the test file, the enclosing tests and the assertion. */
  readonly name: string
  /** The diagnostics that tap printed. */
  readonly details: string[]
}

export class Report {
  passed = 0
  skipped = 0
  readonly failures: Failure[] = []
  /** The tests that were skipped because a program is missing, each with its reason. */
  readonly leftOut: string[] = []
  /** The duration of each file, in milliseconds. */
  readonly times = new Map<string, number>()
  #file: string
  #sinceMs: number
  /** The running subtests, outermost first, each with the failure count at the time it started. */
  readonly #open: { readonly name: string; readonly failures: number }[] = []
  #diagnostics: { readonly end: string; readonly lines: string[] } | undefined
  #lastFailure: Failure | undefined
  #hasPlan = false

  /** @param file the name to report until the output names a test file */
  constructor(file: string, nowMs: number) {
    this.#file = file
    this.#sinceMs = nowMs
  }

  read(line: string, nowMs: number): void {
    if (this.#diagnostics !== undefined) {
      if (line === this.#diagnostics.end) this.#diagnostics = undefined
      else this.#diagnostics.lines.push(line.slice(this.#diagnostics.end.indexOf('.')))
      return
    }
    const text = line.trimStart()
    const indent = line.length - text.length
    const depth = Math.floor(indent / 4)
    if (text === '---' && indent % 4 === 2) {
      this.#diagnostics = { end: `${' '.repeat(indent)}...`, lines: this.#lastFailure?.details ?? [] }
    } else if (line.startsWith(`# ${fileMarker}`)) {
      // Don't attribute the startup time of the process to any file.
      if (this.#file.endsWith('.ts')) this.times.set(this.#file, nowMs - this.#sinceMs)
      this.#file = line.slice(2 + fileMarker.length)
      this.#sinceMs = nowMs
    } else if (text.startsWith('# Subtest')) {
      this.#open.splice(depth, Infinity, { name: text.replace(/^# Subtest:? ?/, ''), failures: this.failures.length })
    } else if (/^1\.\.[1-9]/.test(line)) {
      this.#hasPlan = true
    } else if (this.#hasPlan && /^\w*Error\b/.test(line)) {
      // Treat an error printed after the final TAP plan line (`1..N`) as a failure. If the root test has a teardown,
      // tap finishes as soon as it is idle. Tests that are defined after that never run, but the exit code is still 0.
      this.#lastFailure = { name: this.#nameOf(line), details: [] }
      this.failures.push(this.#lastFailure)
    } else if (/^(not )?ok \d/.test(text)) {
      this.#result(text, depth)
    }
  }

  /** @param exit the exit code, or the signal or other reason that terminated the process */
  end(exit: number | string, nowMs: number): void {
    this.times.set(this.#file, nowMs - this.#sinceMs)
    if (exit === 0 && this.#hasPlan) return
    if (exit === 1 && this.#hasPlan && this.failures.length > 0) return
    const when = this.#hasPlan ? 'after its tests' : 'before its tests finished'
    this.failures.push({ name: this.#nameOf(`the process exited with ${exit} ${when}`), details: [] })
  }

  #result(text: string, depth: number): void {
    const [closed] = this.#open.splice(depth)
    const message = text.replace(/^(not )?ok \d+( - )?/, '').replace(/ # time=\S+$/, '')
    const [, reason] = /(?:^| )# SKIP\b ?(.*)/.exec(message) ?? []
    this.#lastFailure = undefined
    if (reason !== undefined) {
      // When only the slow tests defined with `long()` run, the quick tests in the same files are filtered out. Don't
      // count those as skipped.
      if (reason !== 'filter: only') this.skipped++
      if (reason.startsWith(missingDependencyPrefix)) this.leftOut.push(this.#nameOf(message))
    } else if (text.startsWith('ok')) {
      if (closed === undefined) this.passed++
    } else if (closed === undefined || closed.failures === this.failures.length) {
      this.#lastFailure = { name: this.#nameOf(message), details: [] }
      this.failures.push(this.#lastFailure)
    }
  }

  #nameOf(message: string): string {
    return [this.#file, ...this.#open.map(({ name }) => name), message].join(' > ')
  }
}
