import type { Readable } from 'node:stream'
import { StringDecoder } from 'node:string_decoder'
import { RateLimit } from './rate-limit.js'

const maxLinesPerSecond = 100
/** Maximum length of a line in bytes, excluding the line ending. */
const maxLineBytes = 64 * 1_024
const truncatedSuffix = `… [truncated at ${maxLineBytes / 1_024} KiB]`
const droppedLinesMessage = `… further lines are dropped: the limit is ${maxLinesPerSecond} a second`
const lineFeed = 0x0a
const carriageReturn = 0x0d

/**
 * Splits a program's output into lines and forwards them, subject to a rate limit. Memory stays bounded even if the
 * program never ends a line, because only the start of each line is kept.
 */
export class OutputLineReader {
  readonly #onLine: (line: string) => void
  readonly #now: () => number
  readonly #rateLimit = new RateLimit(maxLinesPerSecond)

  /** @param now returns the time from a monotonic clock, in milliseconds */
  constructor(line: (line: string) => void, now: () => number) {
    this.#onLine = line
    this.#now = now
  }

  /** Reads lines from a stream until it ends. */
  read(stream: Readable): void {
    // The extra byte holds the CR that may follow a line of the maximum length.
    const head = Buffer.alloc(maxLineBytes + 1)
    let length = 0
    const append = (chunk: Buffer, from: number, to: number): void => {
      if (length < head.length) chunk.copy(head, length, from, to)
      length += to - from
    }
    const endLine = (): void => {
      const bytes = length
      length = 0
      if (this.#rateLimit.tryAcquire(this.#now())) this.#onLine(decodeLine(head, bytes))
      else if (this.#rateLimit.count === maxLinesPerSecond + 1) this.#onLine(droppedLinesMessage)
    }
    stream.on('data', (chunk: Buffer) => {
      let from = 0
      for (let end = chunk.indexOf(lineFeed); end >= 0; end = chunk.indexOf(lineFeed, from)) {
        append(chunk, from, end)
        endLine()
        from = end + 1
      }
      append(chunk, from, chunk.length)
    })
    // Also listen for `close`, because a pipe that another process keeps open is destroyed and never emits `end`.
    for (const event of ['end', 'close']) stream.on(event, () => length > 0 && endLine())
  }
}

/** Decodes a line that is `length` bytes long. If the line didn't fit, `head` contains only its start. */
function decodeLine(head: Buffer, length: number): string {
  const end = head[length - 1] === carriageReturn ? length - 1 : length
  if (end <= maxLineBytes) return head.toString('utf8', 0, end)
  // StringDecoder omits a multibyte character that was split by the truncation.
  return new StringDecoder().write(head.subarray(0, maxLineBytes)) + truncatedSuffix
}
