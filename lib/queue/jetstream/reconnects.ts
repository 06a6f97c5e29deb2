import type { NatsConnection } from '@nats-io/transport-node'
import { dropOldest } from '../../common/pure/bounded.js'
import { describeConnectionError } from '../unreachable.js'

/** Maximum number of servers whose failures are remembered. A cluster can announce any number of addresses. */
const maxTrackedServers = 16

/** The client's internal method that resolves a server's name, connects and logs in. */
interface NatsProtocolInternals {
  _doDial?: (server: { readonly listen: string }) => Promise<void>
}

/**
 * Tracks why the NATS client can't reconnect. Returns a function that describes the failures, or returns undefined if
 * no attempt has failed.
 *
 * The client's status events omit DNS, TCP and TLS errors, so this wraps the client's internal `_doDial` method. A
 * separate test connection would leak, because the client doesn't close a socket whose server never sends a greeting.
 * If a later client version lacks the method, only the explanation is lost.
 */
export function watchReconnects(nc: NatsConnection): () => string | undefined {
  // Track failures per server, so that a server that is down doesn't hide authentication errors from the others.
  const failures = new Map<string, string>()
  const { protocol } = nc as { protocol?: NatsProtocolInternals }
  const dial = protocol?._doDial?.bind(protocol)
  if (protocol === undefined || dial === undefined) return () => undefined
  protocol._doDial = async (server) => {
    try {
      await dial(server)
      failures.clear()
    } catch (error) {
      failures.set(server.listen, describeConnectionError(error))
      dropOldest(failures, maxTrackedServers)
      throw error
    }
  }
  return () => (failures.size === 0 ? undefined : [...new Set(failures.values())].join(', '))
}
