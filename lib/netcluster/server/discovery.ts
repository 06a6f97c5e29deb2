import { createSocket, type RemoteInfo, type Socket } from 'node:dgram'
import { createDebug } from '../../common/debug.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { formatAddress } from '../../net/address/address.js'
import { type Beacon, BeaconCodec } from './beacon.js'

const log = createDebug('telepathine:netcluster')

/** Pause after the first beacon. Doubles with each further one, up to the maximum. */
const minBeaconIntervalMs = 500
const maxBeaconIntervalMs = 30_000
/** Delay of the answer to a new server. */
const responseDelayMs = 100
/** Most servers found by multicast. Bounds the connections that an attacker in the group can cause. */
const maxDiscoveredServers = 256

export interface DiscoveryOptions {
  /** Multicast group and its port. */
  readonly group: string
  readonly port: number
  /**
   * The host that other servers dial. Multicast uses its network interface. If no interface has this address, as behind
   * NAT, the system chooses one.
   */
  readonly host: string
  readonly network: string | readonly string[] | undefined
  /** Our own beacon. */
  readonly beacon: Beacon
  /** Receives the address of each other server of the cluster, once. */
  readonly found: (address: string) => void
}

/**
 * Finds the other servers of a network by UDP multicast. Each server announces its address: rarely after a while, and
 * at once when a new server appears. The servers then communicate over connections of their own.
 */
export class MulticastDiscovery {
  readonly #options: DiscoveryOptions
  readonly #codec: BeaconCodec
  readonly #socket: Socket
  /** Known sessions. Bounded by {@link foundMax}; the oldest are forgotten. */
  readonly #sessions = new Set<string>()
  /** Addresses found. Bounded by {@link foundMax}. Servers beyond it can still connect to us. */
  readonly #addresses = new Set<string>()
  #intervalMs = minBeaconIntervalMs
  /** Unix time of the next beacon, in ms. */
  #nextBeaconAt = 0
  #timer: NodeJS.Timeout | undefined

  private constructor(options: DiscoveryOptions) {
    this.#options = options
    this.#codec = new BeaconCodec(options.network)
    this.#socket = createSocket({ type: 'udp4', reuseAddr: true })
    this.#socket.on('message', (bytes, from) => this.#receive(bytes, from))
  }

  /** Joins the multicast group. Rejects with the system's error if there is no multicast. */
  static async open(options: DiscoveryOptions): Promise<MulticastDiscovery> {
    const discovery = new MulticastDiscovery(options)
    const socket = discovery.#socket
    try {
      await new Promise<void>((bound, failed) => {
        socket.once('error', failed)
        socket.bind(options.port, () => {
          socket.off('error', failed)
          bound()
        })
      })
      try {
        socket.addMembership(options.group, options.host)
        socket.setMulticastInterface(options.host)
      } catch {
        socket.addMembership(options.group)
      }
      socket.setMulticastLoopback(true)
      socket.setMulticastTTL(1)
      socket.unref()
    } catch (error) {
      socket.close()
      throw error
    }
    socket.on('error', (error) => log('multicast: %s', error.message))
    discovery.#announce()
    return discovery
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#socket.close()
  }

  #announce(): void {
    const { port, group, beacon } = this.#options
    this.#socket.send(this.#codec.encode(beacon), port, group, (error) => error && log('multicast: %s', error.message))
    this.#announceIn(this.#intervalMs)
    this.#intervalMs = Math.min(maxBeaconIntervalMs, 2 * this.#intervalMs)
  }

  #announceIn(ms: number): void {
    clearTimeout(this.#timer)
    this.#nextBeaconAt = Date.now() + ms
    this.#timer = setTimeout(() => this.#announce(), ms)
    this.#timer.unref()
  }

  #receive(bytes: Uint8Array, from: RemoteInfo): void {
    const beacon = this.#codec.decode(bytes)
    const own = this.#options.beacon
    if (beacon === undefined || beacon.cluster !== own.cluster || beacon.session === own.session) return
    if (this.#sessions.has(beacon.session)) return
    this.#sessions.add(beacon.session)
    dropOldest(this.#sessions, maxDiscoveredServers)
    const address = formatAddress(from.address, beacon.port)
    if (!this.#addresses.has(address) && this.#addresses.size < maxDiscoveredServers) {
      this.#addresses.add(address)
      this.#options.found(address)
    }
    // Answer a new server soon, but send at most one beacon per `answerMs`.
    this.#intervalMs = minBeaconIntervalMs
    if (this.#nextBeaconAt > Date.now() + responseDelayMs) this.#announceIn(responseDelayMs)
  }
}
