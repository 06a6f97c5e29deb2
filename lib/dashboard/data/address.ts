/**
 * The base URL of the peer's routes. It is derived from the page's URL, because a proxy can serve the page under any
 * path.
 */
const baseURL = new URL(location.pathname.endsWith('/') ? '.' : `${location.pathname}/`, location.href)

/** Returns the absolute URL of a route. */
export function routeURL(path: string, protocol: 'http' | 'ws' = 'http'): URL {
  const address = new URL(path.replace(/^\//, './'), baseURL)
  if (protocol === 'ws') address.protocol = address.protocol === 'https:' ? 'wss:' : 'ws:'
  return address
}

/**
 * Returns a user-facing explanation of why the live feed can't connect. Browsers don't expose the response to a
 * rejected WebSocket handshake, so this sends an ordinary HTTP request to the same route.
 */
export async function diagnoseConnection(): Promise<string> {
  try {
    const response = await fetch(routeURL('/live'), { method: 'POST', cache: 'no-store', redirect: 'error' })
    // The peer responds to this POST with 405, so that status shows that ordinary HTTP requests do reach the peer.
    if (response.status === 405) return 'A proxy between this page and the peer does not forward WebSockets.'
    const { error } = (await response.json()) as { error?: { message?: string } }
    return `The peer rejected the connection: ${error?.message ?? `status ${response.status}`}.`
  } catch {
    return 'The peer is not responding.'
  }
}
