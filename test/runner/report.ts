/** Reads the TAP output of one test process. */

/** A process that runs several files prints this comment, with the path, before each of them. */
export const fileMark = 'file: '

/** A test that is skipped for a reason with this prefix lacks something that can be installed. */
const leftOutMark = 'LEFT OUT'

export interface Failure {
  /** The file, the enclosing tests and the assertion. */
  readonly name: string
  /** The diagnostics that tap printed. */
  readonly details: string[]
}

export class Report {
  passed = 0
  skipped = 0
  readonly failures: Failure[] = []
  /** The names of tests that were skipped for want of a program, each with the reason. */
  readonly leftOut: string[] = []
  /** Milliseconds by file. */
  readonly times = new Map<string, number>()
  #file: string
  #sinceMs: number
  /** The open subtests from the outside in, each with the number of failures at its start. */
  readonly #open: { readonly name: string; readonly failures: number }[] = []
  #diagnostics: { readonly end: string; readonly lines: string[] } | undefined
  #lastFailure: Failure | undefined
  #hasPlan = false

  /** @param file stands for the process until its output names a file */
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
    } else if (line.startsWith(`# ${fileMark}`)) {
      // The start of the process counts for no file.
      if (this.#file.endsWith('.ts')) this.times.set(this.#file, nowMs - this.#sinceMs)
      this.#file = line.slice(2 + fileMark.length)
      this.#sinceMs = nowMs
    } else if (text.startsWith('# Subtest')) {
      this.#open.splice(depth, Infinity, { name: text.replace(/^# Subtest:? ?/, ''), failures: this.failures.length })
    } else if (/^1\.\.[1-9]/.test(line)) {
      this.#hasPlan = true
    } else if (this.#hasPlan && /^\w*Error\b/.test(line)) {
      // A teardown of the root test ends tap at its next pause. Later tests do not run, and the exit code stays 0.
      this.#lastFailure = { name: this.#nameOf(line), details: [] }
      this.failures.push(this.#lastFailure)
    } else if (/^(not )?ok \d/.test(text)) {
      this.#result(text, depth)
    }
  }

  /** @param exit the exit code, or the signal or other cause that ended the process */
  end(exit: number | string, nowMs: number): void {
    this.times.set(this.#file, nowMs - this.#sinceMs)
    if (exit === 0 && this.#hasPlan) return
    if (exit === 1 && this.#hasPlan && this.failures.length > 0) return
    const when = this.#hasPlan ? 'after its tests' : 'before its tests had ended'
    this.failures.push({ name: this.#nameOf(`the process ended with ${exit} ${when}`), details: [] })
  }

  #result(text: string, depth: number): void {
    const [closed] = this.#open.splice(depth)
    const message = text.replace(/^(not )?ok \d+( - )?/, '').replace(/ # time=\S+$/, '')
    const [, reason] = /(?:^| )# SKIP\b ?(.*)/.exec(message) ?? []
    this.#lastFailure = undefined
    if (reason !== undefined) {
      // A run of the long cases filters out the quick tests of their files.
      if (reason !== 'filter: only') this.skipped++
      if (reason.startsWith(leftOutMark)) this.leftOut.push(this.#nameOf(message))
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
