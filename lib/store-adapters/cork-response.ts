import type { Writable } from 'node:stream'

/** A response of HTTP/1 or HTTP/2. WebSocket servers pass an empty object in its place. */
export interface CorkableResponse {
  readonly writableEnded?: boolean
  readonly headersSent?: boolean
  readonly socket?: Partial<Writable> | null
  readonly stream?: Partial<Writable>
}

const pendingSaves = new WeakMap<CorkableResponse, number>()

/**
 * Holds back the output of a response during a save. express-session sends the headers meanwhile, so a client could
 * follow a redirect before its session is stored.
 */
export async function corkDuring(response: CorkableResponse | undefined, save: Promise<void>): Promise<void> {
  if (response?.writableEnded !== false) return save
  const earlier = pendingSaves.get(response) ?? 0
  // A stream whose saves overlap would never be released.
  if (earlier > 0 && response.headersSent === true) return save
  // On Node.js 24, a response that is corked itself sends its end before its chunks.
  const output = response.stream?.cork === undefined ? response.socket : response.stream
  pendingSaves.set(response, earlier + 1)
  output?.cork?.()
  try {
    await save
  } finally {
    pendingSaves.set(response, (pendingSaves.get(response) ?? 1) - 1)
    // The end of a response uncorks its socket, which may serve the next request by now.
    if (!response.writableEnded) output?.uncork?.()
  }
}
