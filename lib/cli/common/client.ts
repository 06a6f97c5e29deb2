import type { ClientRequest, IncomingMessage } from 'node:http'
import type { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { isMissingToken } from '../../http/missing-token.js'
import type { PeerAddress } from './arguments.js'
import { errorReason } from '../../common/thrown.js'

/** An HTTP request to a peer. */
export interface PeerRequest {
  readonly method?: 'GET' | 'PUT' | 'POST' | 'DELETE'
  /** A request body to send as JSON. */
  readonly json?: unknown
  /** A raw request body to stream, with its media type and length. */
  readonly upload?: { readonly type: string; readonly bytes: number; readonly from: Readable }
  readonly headers?: Readonly<Record<string, string>>
  readonly signal?: AbortSignal
}

/** The error thrown when a peer responds with an HTTP error status. */
export class PeerHTTPError extends Error {
  readonly status: number
  readonly code: string | undefined

  constructor(status: number, code: string | undefined, message: string) {
    super(message)
    this.status = status
    this.code = code
  }
}

/** Maximum size of a non-streaming response. */
const maxResponseBytes = 256 << 20
/** Bodies larger than this are only sent after the peer has accepted the headers (`Expect: 100-continue`). */
const expectContinueAboveBytes = 64 << 10
/** Maximum length of a line in a streaming response. */
const maxLineLength = 64 << 20

/** An HTTP client for a peer. Its error messages are a single line, and suggest a fix where possible. */
export class PeerClient {
  readonly #address: PeerAddress
  readonly #token: string | undefined
  readonly #idleTimeoutMs: number
  readonly #uploadIdleTimeoutMs: number

  /**
   * @param idleTimeoutMs how long a request can go without traffic before it fails; doesn't apply once a stream has
   *   started
   * @param uploadIdleTimeoutMs the same timeout, for uploads
   */
  constructor(
    address: PeerAddress,
    token: string | undefined,
    idleTimeoutMs: number,
    uploadIdleTimeoutMs = idleTimeoutMs,
  ) {
    this.#idleTimeoutMs = idleTimeoutMs
    this.#uploadIdleTimeoutMs = uploadIdleTimeoutMs
    this.#address = address
    this.#token = token
  }

  /** The peer's address, as `host:port`. */
  get name(): string {
    return this.#address.name
  }

  /** Sends a request and returns the parsed response body, or undefined if it is empty. */
  async request(path: string, options: PeerRequest = {}): Promise<unknown> {
    return (await this.requestWithStatus(path, options)).value
  }

  /** Sends a request and returns the status and the parsed response body. */
  async requestWithStatus(
    path: string,
    sent: PeerRequest = {},
  ): Promise<{ status: number | undefined; value: unknown }> {
    const response = await this.#sendRequest(path, sent)
    const text = await this.#readResponse(response, sent.signal)
    return { status: response.statusCode, value: text === '' ? undefined : JSON.parse(text) }
  }

  /** Sends a request and yields the messages of an NDJSON response. */
  async *stream(path: string, options: PeerRequest = {}): AsyncGenerator<StreamMessage, void, undefined> {
    const headers = { ...options.headers, accept: 'application/x-ndjson' }
    let rest = ''
    const response = await this.#sendRequest(path, { ...options, headers })
    response.setTimeout(0)
    try {
      for await (const chunk of response.setEncoding('utf8') as AsyncIterable<string>) {
        const lines = (rest + chunk).split('\n')
        rest = lines.pop() ?? ''
        if (rest.length > maxLineLength) throw new Error(`a line must have at most ${maxLineLength} characters`)
        for (const line of lines) if (line !== '') yield JSON.parse(line) as StreamMessage
      }
    } catch (error) {
      throw this.#toFriendlyError(error, options.signal)
    } finally {
      response.destroy()
    }
  }

  async #sendRequest(path: string, options: PeerRequest): Promise<IncomingMessage> {
    const { json, upload, signal } = options
    const body = json === undefined ? undefined : Buffer.from(JSON.stringify(json))
    const headers = Object.entries(options.headers ?? {}).map(([name, text]) => [name, encodeHeader(text)] as const)
    // With `Expect`, Node.js would encode the headers as UTF-8 a second time.
    const canExpect = headers.every(([name, text]) => text === options.headers?.[name])
    // With `Expect: 100-continue`, the peer can reject a large request before its body is sent.
    const isLarge = canExpect && (upload?.bytes ?? body?.length ?? 0) > expectContinueAboveBytes
    const { host, port, path: root = '' } = this.#address
    const idleTimeoutMs = upload ? this.#uploadIdleTimeoutMs : this.#idleTimeoutMs
    // Load `node:http` lazily, because `--help` doesn't need it.
    const sent = process.getBuiltinModule('node:http').request({
      host,
      port,
      path: `${root}${path}`,
      method: options.method ?? 'GET',
      agent: false,
      timeout: idleTimeoutMs,
      headers: {
        ...Object.fromEntries(headers),
        ...(this.#token !== undefined && { authorization: `Bearer ${this.#token}` }),
        ...(body && { 'content-type': 'application/json', 'content-length': body.length }),
        ...(upload && { 'content-type': upload.type, 'content-length': upload.bytes }),
        ...(isLarge && { expect: '100-continue' }),
      },
      ...(signal && { signal }),
    })
    let response: IncomingMessage | undefined
    sent.on('timeout', () => (response ?? sent).destroy(this.#timeoutError(response !== undefined, idleTimeoutMs)))
    const responded = waitForResponse(sent)
    const send = (): void => {
      if (upload) void pipeline(upload.from, sent).catch(() => undefined)
      else sent.end(body)
    }
    if (isLarge) {
      sent.flushHeaders()
      sent.once('continue', send)
    } else {
      send()
    }
    try {
      response = await responded
    } catch (error) {
      upload?.from.destroy()
      throw this.#toFriendlyError(error, signal)
    }
    const { statusCode = 0 } = response
    if (statusCode < 300) return response
    throw this.#statusError(statusCode, await this.#readResponse(response, signal))
  }

  async #readResponse(response: IncomingMessage, signal: AbortSignal | undefined): Promise<string> {
    try {
      return await readBody(response)
    } catch (error) {
      throw this.#toFriendlyError(error, signal)
    }
  }

  #timeoutError(hasResponse: boolean, idleTimeoutMs: number): Error {
    const what = `${hasResponse ? 'the response stalled' : 'no response'} for ${idleTimeoutMs / 1_000} s`
    return new Error(
      `${what}: the peer may be stalled or blocked by a firewall; increase --answer-timeout to wait longer`,
    )
  }

  #statusError(status: number, text: string): PeerHTTPError {
    let error: { code?: string; message?: string } | undefined
    try {
      error = (JSON.parse(text) as { error?: { code?: string; message?: string } }).error
    } catch {
      // The response didn't come from a peer, so only report its status.
    }
    const needsToken = status === 401 && !isMissingToken(error?.message)
    const hint = needsToken ? '; pass the correct token with --token or TELEPATHINE_TOKEN' : ''
    return new PeerHTTPError(status, error?.code, `${error?.message ?? `${this.name}: HTTP status ${status}`}${hint}`)
  }

  #toFriendlyError(error: unknown, signal: AbortSignal | undefined): Error {
    // Check for an abort first, because an aborted request can fail with the same error as a connection closed by the
    // peer.
    if (signal?.aborted) return new Error('interrupted', { cause: error })
    const { code } = error as NodeJS.ErrnoException
    const { name } = this
    if (code === 'ECONNREFUSED') {
      return new Error(`no peer is listening at ${name}: start one with telepathine peer ${name}`, { cause: error })
    }
    if (code === 'ENOTFOUND') return new Error(`host ${this.#address.host} was not found`, { cause: error })
    if (code === 'ECONNRESET') {
      return new Error(`${name} closed the connection: the peer has stopped or does not serve HTTP`, { cause: error })
    }
    return new Error(`${name}: ${errorReason(error)}`, { cause: error })
  }
}

/** One message of a streaming response. */
export interface StreamMessage {
  readonly type: string
  readonly [field: string]: unknown
}

function waitForResponse(sent: ClientRequest): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    sent.on('response', resolve)
    sent.on('error', reject)
  })
}

async function readBody(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of response as AsyncIterable<Buffer>) {
    bytes += chunk.length
    if (bytes > maxResponseBytes) throw new Error(`the response must be at most ${maxResponseBytes} bytes`)
    chunks.push(chunk)
  }
  return Buffer.concat(chunks).toString('utf8')
}

/** Node.js writes a header as Latin-1, so any other text has to be converted to its UTF-8 bytes. */
function encodeHeader(text: string): string {
  return /[\u0100-\u{10ffff}]/u.test(text) ? Buffer.from(text).toString('latin1') : text
}
