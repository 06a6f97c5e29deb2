import type { IncomingMessage, ServerResponse } from 'node:http'
import { setImmediate as turn } from 'node:timers/promises'
import { checkBody, readChunks, readJSON } from './body.js'
import { HTTPError } from './errors.js'
import { toJSON } from './json.js'
import type { JSONChunks } from './json-chunks.js'

/** Bounds on what a large answer writes in one turn of the event loop. */
const maxPiecesPerWrite = 2_048
const maxLengthPerWrite = 64 << 10

/** The parameters in the target of a request. */
export interface RequestParameters {
  /** Parameters in the path by name, not decoded yet. */
  readonly path: ReadonlyMap<string, string>
  readonly query: URLSearchParams
  /** Where the routes begin, without a slash at the end. Default: at the root. */
  readonly root?: string | undefined
}

/** A request and its answer. */
export class Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** Aborts if the client disconnects before the answer is complete. */
  readonly signal: AbortSignal
  readonly #parameters: RequestParameters
  readonly #maxBodyBytes: number

  constructor(request: IncomingMessage, response: ServerResponse, parameters: RequestParameters, maxBodyBytes: number) {
    this.request = request
    this.response = response
    this.#parameters = parameters
    this.#maxBodyBytes = maxBodyBytes
    const disconnected = new AbortController()
    this.signal = disconnected.signal
    // the request emits 'close' as soon as its body has been read, so only the response shows a lost connection
    response.on('close', () => {
      if (!response.writableFinished) disconnected.abort()
    })
  }

  /** Where the routes begin: `/cluster`, or an empty text. For paths in answers. */
  get root(): string {
    return this.#parameters.root ?? ''
  }

  /**
   * The decoded value of `:name` in the route's path.
   *
   * @throws Refusal 400 for an invalid escape
   */
  parameter(name: string): string {
    try {
      return decodeURIComponent(this.#parameters.path.get(name) ?? '')
    } catch {
      throw new HTTPError(400, 'ERR_KEY', 'the path must be valid percent-encoded UTF-8')
    }
  }

  /** The first value of a query parameter. Undefined if it is absent. */
  query(name: string): string | undefined {
    return this.#parameters.query.get(name) ?? undefined
  }

  /** All values of a query parameter. */
  queryAll(name: string): string[] {
    return this.#parameters.query.getAll(name)
  }

  /** The value of a header. Undefined if it is absent. */
  header(name: string): string | undefined {
    const value = this.request.headers[name]
    return Array.isArray(value) ? value.join(', ') : value
  }

  /** Whether the header `Accept` contains this media type by name. Wildcards do not count. */
  accepts(mediaType: string): boolean {
    const accepted = (this.header('accept') ?? '').split(',').map((part) => /^[^;]*/.exec(part)?.[0].trim())
    return accepted.includes(mediaType)
  }

  /** Whether the header `Prefer` (RFC 7240) contains a preference, such as `respond-async`. */
  prefers(preference: string): boolean {
    return (this.header('prefer') ?? '').split(',').some((each) => each.trim().toLowerCase() === preference)
  }

  /** Reads and parses a JSON body. */
  body(): Promise<unknown> {
    checkBody(this.request, 'application/json', this.#maxBodyBytes)
    this.sendContinue()
    return readJSON(this.request, this.#maxBodyBytes)
  }

  /** Yields the chunks of a body with another media type. */
  streamBody(mediaType: string, maxBytes: number): AsyncGenerator<Buffer, void, undefined> {
    checkBody(this.request, mediaType, maxBytes)
    this.sendContinue()
    return readChunks(this.request, maxBytes)
  }

  /** Lets a client with `Expect: 100-continue` send its body. */
  sendContinue(): void {
    if (this.header('expect')?.toLowerCase() === '100-continue') this.response.writeContinue()
  }

  /** Answers with a value as JSON. */
  json(status: number, value: unknown, headers: Readonly<Record<string, string>> = {}): void {
    this.send(status, 'application/json', `${toJSON(value)}\n`, headers)
  }

  /**
   * Answers 200 with a JSON text of any size. Each turn of the event loop writes one slice, as fast as the client
   * reads. An answer of one slice has a `Content-Length`.
   */
  async streamJSON(pieces: JSONChunks): Promise<void> {
    const { request, response, signal } = this
    let text = ''
    let count = 0
    for (const piece of pieces) {
      text += piece
      if (++count < maxPiecesPerWrite && text.length < maxLengthPerWrite) continue
      if (!response.headersSent) response.writeHead(200, { 'content-type': 'application/json' })
      if (request.method === 'HEAD') return void response.end()
      if (text !== '' && !response.write(text)) await this.drained()
      // a fast client drains the connection within the same turn
      await turn()
      if (signal.aborted) return
      text = ''
      count = 0
    }
    if (response.headersSent) response.end(`${text}\n`)
    else this.send(200, 'application/json', `${text}\n`)
  }

  /** After a write that returned false: resolves when the backlog has been sent or the client has disconnected. */
  drained(): Promise<void> {
    const { response, signal } = this
    if (signal.aborted) return Promise.resolve()
    return new Promise((resolve) => {
      const done = (): void => {
        signal.removeEventListener('abort', done)
        response.off('drain', done)
        resolve()
      }
      response.once('drain', done)
      signal.addEventListener('abort', done)
    })
  }

  /** Answers with a text. */
  send(status: number, mediaType: string, text: string, headers: Readonly<Record<string, string>> = {}): void {
    const length = String(Buffer.byteLength(text))
    this.response.writeHead(status, { ...headers, 'content-type': mediaType, 'content-length': length })
    this.response.end(text)
  }

  /** Answers without a body. */
  empty(status: number, headers: Readonly<Record<string, string>> = {}): void {
    this.response.writeHead(status, headers).end()
  }
}

/**
 * Parses an integer in a header or a query parameter.
 *
 * @throws Refusal 400 for any other text, and for a number out of bounds
 */
export function parseInteger(name: string, text: string, min: number, max: number): number {
  const value = /^\d{1,11}$/.test(text) ? Number(text) : NaN
  if (value >= min && value <= max) return value
  throw new HTTPError(
    400,
    'ERR_OPTION',
    `${name} must be an integer from ${min} to ${max}, got ${JSON.stringify(text)}`,
  )
}
