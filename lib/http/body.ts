import type { IncomingMessage } from 'node:http'
import { HTTPError } from './errors.js'

/**
 * Validates the media type, encoding and length headers of a request body.
 *
 * Checking the media type also blocks cross-site form submissions: browsers only send JSON to another origin after a
 * preflight request, which this peer rejects.
 *
 * @throws HTTPError 415 or 413
 */
export function checkBody(request: IncomingMessage, mediaType: string, maxBytes: number): void {
  const given = /^[^;]*/
    .exec(request.headers['content-type'] ?? '')?.[0]
    .trim()
    .toLowerCase()
  if (given !== mediaType) {
    throw new HTTPError(415, 'ERR_VALUE', `content-type must be ${mediaType}, got ${given || 'none'}`)
  }
  const encoding = request.headers['content-encoding'] ?? 'identity'
  if (encoding !== 'identity')
    throw new HTTPError(415, 'ERR_VALUE', `content-encoding must be identity, got ${encoding}`)
  if (Number(request.headers['content-length'] ?? 0) > maxBytes) throw tooLargeError(maxBytes)
}

/**
 * Yields the chunks of a request body. If the caller stops early, the request is left open, because a destroyed request
 * can't receive a response.
 *
 * @throws HTTPError 413 as soon as more than `maxBytes` have arrived, regardless of the headers
 */
export async function* readChunks(request: IncomingMessage, maxBytes: number): AsyncGenerator<Buffer, void, undefined> {
  let bytes = 0
  for await (const chunk of request.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>) {
    bytes += chunk.length
    if (bytes > maxBytes) throw tooLargeError(maxBytes)
    yield chunk
  }
}

/**
 * Reads and parses a JSON body.
 *
 * @throws HTTPError 400 if it is not valid JSON, or 413 if it is too large
 */
export async function readJSON(request: IncomingMessage, maxBytes: number): Promise<unknown> {
  const chunks: Buffer[] = []
  for await (const chunk of readChunks(request, maxBytes)) chunks.push(chunk)
  try {
    return JSON.parse(new TextDecoder('utf-8', { fatal: true }).decode(Buffer.concat(chunks)))
  } catch (error) {
    throw new HTTPError(400, 'ERR_VALUE', `the body is not JSON: ${(error as Error).message}`)
  }
}

function tooLargeError(maxBytes: number): HTTPError {
  return new HTTPError(413, 'ERR_TOO_LARGE', `the body must be at most ${maxBytes} bytes`)
}
