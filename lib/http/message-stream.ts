import type { Exchange } from './exchange.js'
import { toJSON } from './json.js'

/** How often to send a keep-alive on an idle stream, because proxies close inactive connections. */
const pingIntervalMs = 15_000
/** Maximum size of a slow client's send buffer. Above this, messages are dropped. */
const maxBacklogBytes = 4 << 20

/**
 * An HTTP response that streams typed JSON messages. The format is NDJSON if the client accepts it, and server-sent
 * events otherwise.
 */
export class MessageStream {
  readonly #exchange: Exchange
  readonly #isNDJSON: boolean
  readonly #pingTimer: NodeJS.Timeout
  #droppedCount = 0

  constructor(exchange: Exchange) {
    this.#exchange = exchange
    this.#isNDJSON = exchange.accepts(ndjson)
    const { response, signal } = exchange
    const type = this.#isNDJSON ? ndjson : 'text/event-stream'
    response.writeHead(200, { 'content-type': type, 'x-accel-buffering': 'no' })
    response.flushHeaders()
    const ping = this.#isNDJSON ? '\n' : ': ping\n\n'
    this.#pingTimer = setInterval(() => response.writableLength === 0 && response.write(ping), pingIntervalMs).unref()
    signal.addEventListener('abort', () => clearInterval(this.#pingTimer))
    // Report dropped messages on the `drain` event, because there might be no later write to trigger the report.
    response.on('drain', () => this.#reportDropped())
  }

  /** Resolves when the send buffer has been flushed or the client has disconnected. */
  drained(): Promise<void> {
    return this.#exchange.response.writableNeedDrain ? this.#exchange.drained() : Promise.resolve()
  }

  /**
   * Sends a message, or drops it if the send buffer exceeds `maxBacklogBytes`. A later `missed` message reports how
   * many were dropped. Returns false if the caller should wait for {@link drained}.
   */
  write(type: string, fields: Readonly<Record<string, unknown>>): boolean {
    const { response } = this.#exchange
    if (response.writableLength > maxBacklogBytes) {
      this.#droppedCount++
      return false
    }
    this.#reportDropped()
    return this.#send(type, fields)
  }

  /** Ends the response. If `fields` is given, it is first sent as a message of type `end`. */
  end(fields?: Readonly<Record<string, unknown>>): void {
    clearInterval(this.#pingTimer)
    this.#reportDropped()
    if (fields) this.#send('end', fields)
    this.#exchange.response.end()
  }

  #reportDropped(): void {
    const count = this.#droppedCount
    this.#droppedCount = 0
    if (count > 0) this.#send('missed', { count })
  }

  #send(type: string, fields: Readonly<Record<string, unknown>>): boolean {
    const { response } = this.#exchange
    if (this.#isNDJSON) return response.write(`${toJSON({ type, ...fields })}\n`)
    return response.write(`event: ${type}\ndata: ${toJSON(fields)}\n\n`)
  }
}

/** The media type of newline-delimited JSON. */
export const ndjson = 'application/x-ndjson'
