import type { Writable } from 'node:stream'

/** An HTTP/1 or HTTP/2 response. WebSocket servers pass an empty object instead. */
export interface CorkableResponse {
  readonly writableEnded?: boolean
  readonly headersSent?: boolean
  readonly socket?: Partial<Writable> | null
  readonly stream?: Partial<Writable>
}

const pendingSaves = new WeakMap<CorkableResponse, number>()

/**
 * Corks a response's output until its session has been saved. express-session sends the headers before the save
 * completes, so a client could otherwise follow a redirect before its session is stored.
 */
export async function corkUntilSaved(response: CorkableResponse | undefined, save: Promise<void>): Promise<void> {
  if (response?.writableEnded !== false) return save
  const earlier = pendingSaves.get(response) ?? 0
  // An earlier save is still in flight, so don't cork again. Otherwise, a streaming response with overlapping saves
  // would never be uncorked.
  if (earlier > 0 && response.headersSent === true) return save
  // Cork the underlying stream or socket. On Node.js 24, a response that is corked directly writes the end of its body
  // before the buffered chunks.
  const output = response.stream?.cork === undefined ? response.socket : response.stream
  pendingSaves.set(response, earlier + 1)
  output?.cork?.()
  try {
    await save
  } finally {
    pendingSaves.set(response, (pendingSaves.get(response) ?? 1) - 1)
    // Don't uncork a response that has ended. Ending it has already uncorked its socket, which may be serving the next
    // request by now.
    if (!response.writableEnded) output?.uncork?.()
  }
}
