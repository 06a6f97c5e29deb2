import type { IncomingMessage, ServerResponse } from 'node:http'
import { setImmediate as turn } from 'node:timers/promises'
import { checkBody, readChunks, readJSON } from './body.js'
import { HTTPError } from './errors.js'
import { toJSON } from './json.js'
import type { JSONChunks } from './json-chunks.js'
import type { Parameter } from './parameters.js'

/** Limits on how much of a large response is written per event loop iteration, in chunks and in characters. */
const maxChunksPerWrite = 2_048
const maxLengthPerWrite = 64 << 10

/** The parameters parsed from a request. */
export interface RequestParameters {
  /** Path parameters by name, still percent-encoded. */
  readonly path: ReadonlyMap<string, string>
  /** The validated query parameters and headers. */
  readonly values: ReadonlyMap<Parameter, unknown>
  /** The path prefix under which the routes are mounted, without a trailing slash. By default, there is no prefix. */
  readonly root?: string | undefined
}

/** An HTTP request and its response, with helpers for route handlers. */
export class Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** Aborts if the client disconnects before the response is complete. */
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
    // The request emits 'close' as soon as its body has been read, so only the response can reveal a disconnect.
    response.on('close', () => {
      if (!response.writableFinished) disconnected.abort()
    })
  }

  /** The path prefix of the routes, such as `/cluster`, or an empty string. Use it to build paths in responses. */
  get root(): string {
    return this.#parameters.root ?? ''
  }

  /**
   * Returns the decoded value of the path parameter `:name`.
   *
   * @throws HTTPError 400 if the percent-encoding is invalid
   */
  parameter(name: string): string {
    try {
      return decodeURIComponent(this.#parameters.path.get(name) ?? '')
    } catch {
      throw new HTTPError(400, 'ERR_KEY', 'the path must be valid percent-encoded UTF-8')
    }
  }

  /** Returns the value of a query parameter or header that the route declares, or undefined if it is absent. */
  get<T>(parameter: Parameter<T>): T | undefined {
    return this.#parameters.values.get(parameter) as T | undefined
  }

  /** Returns the value of a request header, or undefined if it is absent. */
  header(name: string): string | undefined {
    const value = this.request.headers[name]
    return Array.isArray(value) ? value.join(', ') : value
  }

  /** Whether the `Accept` header explicitly lists this media type. Wildcards are ignored. */
  accepts(mediaType: string): boolean {
    const accepted = (this.header('accept') ?? '').split(',').map((part) => /^[^;]*/.exec(part)?.[0].trim())
    return accepted.includes(mediaType)
  }

  /** Whether the `Prefer` header (RFC 7240) contains a preference, such as `respond-async`. */
  prefers(preference: string): boolean {
    return (this.header('prefer') ?? '').split(',').some((each) => each.trim().toLowerCase() === preference)
  }

  /** Reads and parses a JSON body. */
  body(): Promise<unknown> {
    checkBody(this.request, 'application/json', this.#maxBodyBytes)
    this.sendContinue()
    return readJSON(this.request, this.#maxBodyBytes)
  }

  /** Yields the chunks of a request body of the given media type, without parsing it. */
  streamBody(mediaType: string, maxBytes: number): AsyncGenerator<Buffer, void, undefined> {
    checkBody(this.request, mediaType, maxBytes)
    this.sendContinue()
    return readChunks(this.request, maxBytes)
  }

  /** Sends 100 Continue if the client is waiting for it before sending the body. */
  sendContinue(): void {
    if (this.header('expect')?.toLowerCase() === '100-continue') this.response.writeContinue()
  }

  /** Responds with a value serialized as JSON. */
  json(status: number, value: unknown, headers: Readonly<Record<string, string>> = {}): void {
    this.send(status, 'application/json', `${toJSON(value)}\n`, headers)
  }

  /**
   * Responds with status 200 and a JSON document of any size. Writes one batch of chunks per event loop iteration, and
   * respects backpressure. If the document fits in one batch, the response has a `Content-Length`.
   */
  async streamJSON(chunks: JSONChunks): Promise<void> {
    const { request, response, signal } = this
    let text = ''
    let count = 0
    for (const chunk of chunks) {
      text += chunk
      if (++count < maxChunksPerWrite && text.length < maxLengthPerWrite) continue
      if (!response.headersSent) response.writeHead(200, { 'content-type': 'application/json' })
      if (request.method === 'HEAD') return void response.end()
      if (text !== '' && !response.write(text)) await this.drained()
      // Yield explicitly, because a fast client can drain the socket within the same event loop iteration.
      await turn()
      if (signal.aborted) return
      text = ''
      count = 0
    }
    if (response.headersSent) response.end(`${text}\n`)
    else this.send(200, 'application/json', `${text}\n`)
  }

  /**
   * Resolves when the buffered data has been sent or the client has disconnected. Call it after a write returns false.
   */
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

  /** Responds with a string body. */
  send(status: number, mediaType: string, text: string, headers: Readonly<Record<string, string>> = {}): void {
    const length = String(Buffer.byteLength(text))
    this.response.writeHead(status, { ...headers, 'content-type': mediaType, 'content-length': length })
    this.response.end(text)
  }

  /** Responds without a body. */
  empty(status: number, headers: Readonly<Record<string, string>> = {}): void {
    this.response.writeHead(status, headers).end()
  }
}
