import type { ClientRequest, IncomingMessage } from 'node:http'
import type { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import type { PeerAddress } from './arguments.js'
import { reasonOf } from '../../common/thrown.js'

/** An HTTP request to a peer. */
export interface PeerRequest {
  readonly method?: 'GET' | 'PUT' | 'POST' | 'DELETE'
  /** Body, sent as JSON. */
  readonly json?: unknown
  /** Body, sent unchanged with its media type. */
  readonly upload?: { readonly type: string; readonly bytes: number; readonly from: Readable }
  readonly headers?: Readonly<Record<string, string>>
  readonly signal?: AbortSignal
}

/** A request failed with an HTTP status. */
export class PeerRefusal extends Error {
  readonly status: number
  readonly code: string | undefined

  constructor(status: number, code: string | undefined, message: string) {
    super(message)
    this.status = status
    this.code = code
  }
}

/** Largest complete answer. */
const answerBytesMax = 256 << 20
/** Larger bodies are sent only after the peer has accepted the head (`Expect: 100-continue`). */
const askFirstBytes = 64 << 10
/** Longest line of a streamed answer. */
const lineLengthMax = 64 << 20

/** HTTP client for a peer. Each error message is one line, with a remedy if possible. */
export class PeerClient {
  readonly #address: PeerAddress
  readonly #token: string | undefined
  readonly #silenceMs: number
  readonly #uploadSilenceMs: number

  /**
   * @param silenceMs time without traffic after which a request fails; a stream that has begun may be silent
   * @param uploadSilenceMs the same limit for an upload
   */
  constructor(address: PeerAddress, token: string | undefined, silenceMs: number, uploadSilenceMs = silenceMs) {
    this.#silenceMs = silenceMs
    this.#uploadSilenceMs = uploadSilenceMs
    this.#address = address
    this.#token = token
  }

  /** Address of the peer: `host:port`. */
  get name(): string {
    return this.#address.name
  }

  /** Sends a request and returns the parsed answer; undefined for an empty one. */
  async ask(path: string, question: PeerRequest = {}): Promise<unknown> {
    return (await this.askWithStatus(path, question)).value
  }

  /** Sends a request and returns the answer with its status. */
  async askWithStatus(path: string, sent: PeerRequest = {}): Promise<{ status: number | undefined; value: unknown }> {
    const answer = await this.#open(path, sent)
    const text = await this.#read(answer, sent.signal)
    return { status: answer.statusCode, value: text === '' ? undefined : JSON.parse(text) }
  }

  /** Sends a request and yields the lines of a streamed answer. */
  async *follow(path: string, question: PeerRequest = {}): AsyncGenerator<Line, void, undefined> {
    const headers = { ...question.headers, accept: 'application/x-ndjson' }
    let rest = ''
    const answer = await this.#open(path, { ...question, headers })
    answer.setTimeout(0)
    try {
      for await (const chunk of answer.setEncoding('utf8') as AsyncIterable<string>) {
        const lines = (rest + chunk).split('\n')
        rest = lines.pop() ?? ''
        if (rest.length > lineLengthMax) throw new Error(`a line must have at most ${lineLengthMax} characters`)
        for (const line of lines) if (line !== '') yield JSON.parse(line) as Line
      }
    } catch (error) {
      throw this.#explain(error, question.signal)
    } finally {
      answer.destroy()
    }
  }

  async #open(path: string, question: PeerRequest): Promise<IncomingMessage> {
    const { json, upload, signal } = question
    const body = json === undefined ? undefined : Buffer.from(JSON.stringify(json))
    // a refusal then arrives before the whole body is sent
    const isLarge = (upload?.bytes ?? body?.length ?? 0) > askFirstBytes
    const { host, port, path: root = '' } = this.#address
    const silenceMs = upload ? this.#uploadSilenceMs : this.#silenceMs
    // loaded now, because the help needs none
    const sent = process.getBuiltinModule('node:http').request({
      host,
      port,
      path: `${root}${path}`,
      method: question.method ?? 'GET',
      agent: false,
      timeout: silenceMs,
      headers: {
        ...question.headers,
        ...(this.#token !== undefined && { authorization: `Bearer ${this.#token}` }),
        ...(body && { 'content-type': 'application/json', 'content-length': body.length }),
        ...(upload && { 'content-type': upload.type, 'content-length': upload.bytes }),
        ...(isLarge && { expect: '100-continue' }),
      },
      ...(signal && { signal }),
    })
    let answer: IncomingMessage | undefined
    sent.on('timeout', () => (answer ?? sent).destroy(this.#silent(answer !== undefined, silenceMs)))
    const answered = answerTo(sent)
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
      answer = await answered
    } catch (error) {
      upload?.from.destroy()
      throw this.#explain(error, signal)
    }
    const { statusCode = 0 } = answer
    if (statusCode < 300) return answer
    throw this.#refused(statusCode, await this.#read(answer, signal))
  }

  async #read(answer: IncomingMessage, signal: AbortSignal | undefined): Promise<string> {
    try {
      return await textOf(answer)
    } catch (error) {
      throw this.#explain(error, signal)
    }
  }

  #silent(hasBegun: boolean, silenceMs: number): Error {
    const what = `${hasBegun ? 'the response stalled' : 'no response'} for ${silenceMs / 1_000} s`
    return new Error(
      `${what}: the peer may be stalled or blocked by a firewall; increase --answer-timeout to wait longer`,
    )
  }

  #refused(status: number, text: string): PeerRefusal {
    let error: { code?: string; message?: string } | undefined
    try {
      error = (JSON.parse(text) as { error?: { code?: string; message?: string } }).error
    } catch {
      // the answer is not from a peer: report the status
    }
    const hint = status === 401 ? '; pass the correct token with --token or TELEPATHINE_TOKEN' : ''
    return new PeerRefusal(status, error?.code, `${error?.message ?? `${this.name}: HTTP status ${status}`}${hint}`)
  }

  #explain(error: unknown, signal: AbortSignal | undefined): Error {
    // An abort can look like a connection that the peer has closed.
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
    return new Error(`${name}: ${reasonOf(error)}`, { cause: error })
  }
}

/** One line of a streamed answer. */
export interface Line {
  readonly type: string
  readonly [field: string]: unknown
}

function answerTo(sent: ClientRequest): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    sent.on('response', resolve)
    sent.on('error', reject)
  })
}

async function textOf(answer: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of answer as AsyncIterable<Buffer>) {
    bytes += chunk.length
    if (bytes > answerBytesMax) throw new Error(`the response must be at most ${answerBytesMax} bytes`)
    chunks.push(chunk)
  }
  return Buffer.concat(chunks).toString('utf8')
}
