/**
 * An adapter for Socket.IO: several servers act as one, over the connections between their peers.
 *
 * @packageDocumentation
 */
import type { Adapter } from 'socket.io-adapter'
import { refuse } from '../common/arguments.js'
import { OptionReader } from '../common/options.js'
import { portOf } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { type Namespace, TelepathineAdapter } from './adapter.js'
import { AdapterHub } from './hub.js'

/** Options of {@link createAdapter}. */
export interface SocketIOAdapterOptions {
  /** Servers with the same name act as one. Only needed for several Socket.IO clusters on the same peers. */
  readonly name?: string
}

const adapterOptions = new OptionReader<SocketIOAdapterOptions>(['name'], { warnsIn: 'createAdapter()' })

/**
 * Creates the value of Socket.IO's option `adapter`.
 *
 * ```ts
 * const io = new Server(httpServer, { adapter: createAdapter(peer) })
 * ```
 *
 * @param peer may be started later; until then the server is alone
 * @throws TelepathineError `ERR_OPTION`
 */
export function createAdapter(peer: Telepathine, options: SocketIOAdapterOptions = {}): (namespace: object) => Adapter {
  const { name = '' } = adapterOptions.read(options)
  if (typeof name !== 'string') throw refuse('option name', name, 'a string')
  const hub = AdapterHub.of(portOf(peer))
  // Socket.IO calls it with `new`, so it must not be an arrow function
  return function adapter(namespace: object): Adapter {
    return new TelepathineAdapter(namespace as Namespace, hub, name)
  }
}
