/**
 * An adapter for Socket.IO: several servers act as one, over the connections between their peers.
 *
 * @packageDocumentation
 */
import type { Adapter } from 'socket.io-adapter'
import { describe, refuse } from '../common/arguments.js'
import { OptionReader } from '../common/options.js'
import { warnOnce } from '../common/warnings.js'
import { portOf } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { type Namespace, TelepathineAdapter } from './adapter.js'
import { AdapterHub } from './hub.js'

/** Options of {@link createAdapter}. */
export interface SocketIOAdapterOptions {
  /** Servers with the same name act as one. Only needed for several Socket.IO clusters on the same peers. */
  readonly name?: string | undefined
  /** The Redis adapter's word for `name`; used without that. `socket.io`, its default, is the same as none. */
  readonly key?: string | undefined
  /** Of the Redis Streams adapter; as `key`. */
  readonly streamName?: string | undefined
  /** Of the sharded Redis adapter and others; as `key`. */
  readonly channelPrefix?: string | undefined
}

const otherNames = ['key', 'streamName', 'channelPrefix'] as const
const adapterOptions = new OptionReader<SocketIOAdapterOptions>(['name', ...otherNames], { warnsIn: 'createAdapter()' })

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
  const name = nameOf(adapterOptions.read(options))
  const hub = AdapterHub.of(portOf(peer))
  // Socket.IO calls it with `new`, so it must not be an arrow function
  return function adapter(namespace: object): Adapter {
    return new TelepathineAdapter(namespace as Namespace, hub, name)
  }
}

function nameOf(options: SocketIOAdapterOptions): string {
  const { name } = options
  if (typeof name === 'string') return name
  if (name !== undefined) throw refuse('option name', name, 'a string')
  const names = otherNames.flatMap((option) => {
    const value: unknown = options[option]
    if (!value || value === 'socket.io') return []
    if (typeof value === 'string' || typeof value === 'number') return [String(value)]
    // release 1.1.0 took any value
    warnOnce(`createAdapter() ${option}`, `option ${option} must be a string, got ${describe(value)}; it is ignored`)
    return []
  })
  return [...new Set(names)].join(' ')
}
