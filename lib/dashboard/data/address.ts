/** The root of the peer's routes: the folder of this page. A proxy can serve it below any path. */
const base = new URL(location.pathname.endsWith('/') ? '.' : `${location.pathname}/`, location.href)

/** The full address of a route. */
export function routeURL(path: string, protocol: 'http' | 'ws' = 'http'): URL {
  const address = new URL(path.replace(/^\//, './'), base)
  if (protocol === 'ws') address.protocol = address.protocol === 'https:' ? 'wss:' : 'ws:'
  return address
}

/**
 * Finds out why the feed does not connect. A page cannot see the answer to a refused WebSocket, so this sends an
 * ordinary request to the same route.
 */
export async function diagnoseConnection(): Promise<string> {
  try {
    const response = await fetch(routeURL('/live'), { method: 'POST', cache: 'no-store', redirect: 'error' })
    // only the peer answers with 405, so ordinary requests reach it
    if (response.status === 405) return 'A proxy between this page and the peer does not forward WebSockets.'
    const { error } = (await response.json()) as { error?: { message?: string } }
    return `The peer rejected the connection: ${error?.message ?? `status ${response.status}`}.`
  } catch {
    return 'The peer is not responding.'
  }
}
