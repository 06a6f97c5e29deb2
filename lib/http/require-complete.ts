import { explainNotReady } from '../peer/health/readiness.js'
import type { PeerPort } from '../peer/port.js'
import { HTTPError } from './errors.js'
import type { Route } from './routes.js'

/**
 * How long a request waits for a peer that has just started. A seed that starts alone founds its cluster within this
 * time, so a script can start a peer and use it without retrying.
 */
const maxJoinWaitMs = 7_000

/**
 * Makes a route respond with 503 while the peer is incomplete. It would otherwise report existing data as missing, or
 * accept a write that is based on such a response. The error can name other peers, so the route must not be `open`.
 */
export function requireComplete(port: PeerPort, route: Route): Route {
  return {
    ...route,
    summary: `${route.summary} Returns 503 with Retry-After until this peer has its cluster's state.`,
    handler: async (exchange) => {
      if (!port.hasJoined) await port.peer.joined({ timeout: maxJoinWaitMs }).catch(() => undefined)
      const notReady = port.state.view.isComplete ? undefined : explainNotReady(port.state)
      if (notReady !== undefined) throw new HTTPError(503, notReady.code, notReady.reason, { 'retry-after': '1' })
      return route.handler(exchange)
    },
  }
}
