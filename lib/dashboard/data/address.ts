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
 * rejected WebSocket handshake, so this sends an ordinary HTTP request to the same route. `isDenied` is set if the page
 * has no access.
 */
export async function diagnoseConnection(): Promise<{ readonly text: string; readonly isDenied?: boolean }> {
  const response = await fetch(routeURL('/live'), { method: 'POST', cache: 'no-store', redirect: 'manual' }).catch(
    () => undefined,
  )
  if (response === undefined || response.status >= 500) return { text: 'The peer is not responding.' }
  const { status, type } = response
  // The peer responds to this POST with 405, so that status shows that ordinary HTTP requests do reach the peer.
  if (status === 405) return { text: 'A proxy between this page and the peer does not forward WebSockets.' }
  if (type === 'opaqueredirect') return { text: 'A proxy redirects this page. Reload it to sign in.', isDenied: true }
  const { error } = (await response.json().catch(() => ({}))) as { error?: { message?: string } }
  const text = error
    ? `The peer rejected the connection: ${error.message}.`
    : `A proxy responded with status ${status}.`
  return { text, isDenied: status === 401 || status === 403 }
}
