import { routeURL } from './address.js'
import type { Feed } from './feed.js'

/** The segments of a route's path, not yet percent-encoded. */
export type Path = readonly string[]

/** Options for {@link request}. */
export interface RequestOptions {
  readonly query?: Readonly<Record<string, string | number | undefined>>
  /** The body, as JSON text. */
  readonly body?: string
  readonly signal?: AbortSignal
}

/** A failed request. Its message is meant for the user. */
export class RequestError extends Error {
  /** The HTTP status, or 0 if there was no response. */
  readonly status: number
  /** The peer's error code, if the response came from a peer. */
  readonly code: string | undefined

  constructor(message: string, status = 0, code?: string) {
    super(message)
    this.status = status
    this.code = code
  }

  /**
   * Whether repeating the request is pointless, for example because the queue engine lacks the operation. A peer
   * without a queue uses the same code, but a load balancer may send the next request to another one.
   */
  get isUnsupported(): boolean {
    return this.code === 'ERR_OPTION' && !this.message.includes(' has no queue')
  }
}

/**
 * Sends a request to the peer, with the token if the user entered one. Resolves with the parsed response, if it has a
 * body.
 *
 * @throws RequestError
 */
export async function request<T>(feed: Feed, method: string, path: Path, options: RequestOptions = {}): Promise<T> {
  const { query = {}, body = null, signal = null } = options
  const { token } = feed.connection
  const encodedPath = `/${path.map(encodeSegment).join('/')}`
  const url = routeURL(encodedPath)
  for (const [name, value] of Object.entries(query)) if (value !== undefined) url.searchParams.set(name, String(value))
  const headers = {
    accept: 'application/json',
    'telepathine-sent-path': encodedPath,
    ...(body !== null && { 'content-type': 'application/json' }),
    ...(token !== undefined && { authorization: `Bearer ${token}` }),
  }
  const doubt = method === 'GET' ? '' : ' The action may have taken effect anyway.'
  const [{ ok, status }, text] = await fetch(url, {
    method,
    headers,
    body,
    signal,
    cache: 'no-store',
    redirect: 'error',
  })
    .then(async (response) => [response, await response.text()] as const)
    .catch(() => Promise.reject(new RequestError(`The peer is not responding.${doubt}`)))
  const proxyError = new RequestError(`A proxy responded with status ${status} instead of the peer.${doubt}`, status)
  let json: unknown
  try {
    json = text === '' ? undefined : JSON.parse(text)
  } catch {
    throw proxyError
  }
  if (ok) return json as T
  const { code, message } = (json as { error?: { code?: string; message?: string } } | undefined)?.error ?? {}
  throw code === undefined ? proxyError : new RequestError(`${code}: ${message}`, status, code)
}

/** Percent-encodes a name. Rejects one that can't be part of a URL, because the request would act on something else. */
function encodeSegment(name: string): string {
  if (!/^\.{0,2}$|\p{Surrogate}/u.test(name)) return encodeURIComponent(name)
  const message = `A browser can't put the name ${JSON.stringify(name)} in a URL. Use the CLI or the library instead.`
  throw new RequestError(message, 400, 'ERR_KEY')
}
