import type { NatsConnection } from '@nats-io/transport-node'
import { dropOldest } from '../../common/pure/bounded.js'
import { describeConnectionError } from '../unreachable.js'

/** Maximum number of servers whose failures are remembered. A cluster can announce any number of addresses. */
const maxTrackedServers = 16

/** The parts of the client's private API that this module wraps. */
interface NatsProtocolInternals {
  /** Resolves a server's name, connects and logs in. */
  _doDial?: (server: { readonly listen: string }) => Promise<void>
  /** Creates the transport for a connection attempt. Returns the pending result of its login. */
  prepare?: () => { reject(error: Error): void }
  readonly transport: { closed(): Promise<unknown> }
}

/**
 * Makes a reconnection attempt fail as soon as its connection closes. If that happens during the login, the client
 * otherwise waits for its connection timeout, and requests fail in the meantime although the server is available.
 */
export function abortInterruptedLogins(nc: NatsConnection): void {
  const { protocol } = nc as { protocol?: NatsProtocolInternals }
  const prepare = protocol?.prepare?.bind(protocol)
  if (protocol === undefined || prepare === undefined) return
  protocol.prepare = () => {
    const login = prepare()
    void protocol.transport.closed().then(() => login.reject(new Error('the connection closed during the login')))
    return login
  }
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
