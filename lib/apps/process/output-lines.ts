import type { Readable } from 'node:stream'
import { RateLimit } from './rate-limit.js'

/** Limits on forwarded output: lines a second, and characters of each line. */
const linesPerSecond = 100
const lineLengthMax = 1_000
const dropped = `… further lines are dropped: the limit is ${linesPerSecond} a second`

/**
 * Splits a program's output into lines and forwards a limited number of them. Memory stays bounded even if the program
 * never ends a line, because only the beginning of a line is kept.
 */
export class OutputLines {
  readonly #line: (line: string) => void
  readonly #now: () => number
  readonly #rate = new RateLimit(linesPerSecond)

  /** @param now milliseconds of a monotonic clock */
  constructor(line: (line: string) => void, now: () => number) {
    this.#line = line
    this.#now = now
  }

  /** Reads a stream to its end. */
  follow(stream: Readable): void {
    let rest = ''
    stream.setEncoding('utf8')
    stream.on('data', (text: string) => {
      let from = 0
      for (let end = text.indexOf('\n'); end >= 0; end = text.indexOf('\n', from)) {
        this.#pass(rest + text.slice(from, Math.min(end, from + lineLengthMax)))
        rest = ''
        from = end + 1
      }
      if (rest.length < lineLengthMax) rest += text.slice(from, from + lineLengthMax)
    })
    stream.on('end', () => rest !== '' && this.#pass(rest))
  }

  #pass(line: string): void {
    if (this.#rate.allows(this.#now())) this.#line(line.replace(/\r$/, '').slice(0, lineLengthMax))
    else if (this.#rate.count === linesPerSecond + 1) this.#line(dropped)
  }
}
