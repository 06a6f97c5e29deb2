import { createSocket, type RemoteInfo, type Socket } from 'node:dgram'
import { createDebug } from '../../common/debug.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { formatAddress, isLoopback } from '../../net/address/address.js'
import { localAddresses } from '../../net/address/local-addresses.js'
import { type Beacon, BeaconCodec } from './beacon.js'

const log = createDebug('telepathine:netcluster')

/** The interval between beacons starts at `minBeaconIntervalMs`, and doubles each time up to `maxBeaconIntervalMs`. */
const minBeaconIntervalMs = 500
const maxBeaconIntervalMs = 30_000
/** The delay before responding to a new server's beacon. */
const responseDelayMs = 100
/**
 * Maximum number of servers to discover by multicast. This limits the connections that an attacker in the group can
 * trigger.
 */
const maxDiscoveredServers = 256

export interface DiscoveryOptions {
  /** The multicast group's address. `port` is its UDP port. */
  readonly group: string
  readonly port: number
  /**
   * The host that other servers connect to. Multicast uses the network interface with this address. If there is none,
   * for example behind NAT, the operating system chooses an interface.
   */
  readonly host: string
  readonly network: string | readonly string[] | undefined
  /**
   * Whether to ignore other machines' beacons. A server that trusts everyone it connects to needs this, because the
   * multicast port is open on all interfaces. So does a server on a loopback address, which they can't reach.
   */
  readonly isLocal: boolean
  /** This server's beacon. */
  readonly beacon: Beacon
  /** Called once with the address of each other server in the cluster. */
  readonly onServerFound: (address: string) => void
}

/**
 * Discovers other servers on the network by UDP multicast. Each server announces its address at increasing intervals,
 * and promptly when a new server appears. The servers then communicate over direct connections.
 */
export class MulticastDiscovery {
  readonly #options: DiscoveryOptions
  readonly #codec: BeaconCodec
  readonly #socket: Socket
  /**
   * The session IDs from the beacons seen so far, used to recognize new servers. Bounded by
   * {@link maxDiscoveredServers}, with the oldest evicted first.
   */
  readonly #sessions = new Set<string>()
  /**
   * The discovered addresses. Bounded by {@link maxDiscoveredServers}, but additional servers can still connect to this
   * one.
   */
  readonly #addresses = new Set<string>()
  #intervalMs = minBeaconIntervalMs
  /** When the next beacon is due, in Unix ms. */
  #nextBeaconAt = 0
  #timer: NodeJS.Timeout | undefined

  private constructor(options: DiscoveryOptions) {
    this.#options = options
    this.#codec = new BeaconCodec(options.network)
    this.#socket = createSocket({ type: 'udp4', reuseAddr: true })
    this.#socket.on('message', (bytes, from) => this.#handleDatagram(bytes, from))
  }

  /** Joins the multicast group. Rejects with a system error if multicast isn't available. */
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
    discovery.#sendBeacon()
    return discovery
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#socket.close()
  }

  #sendBeacon(): void {
    const { port, group, beacon } = this.#options
    this.#socket.send(this.#codec.encode(beacon), port, group, (error) => error && log('multicast: %s', error.message))
    this.#scheduleBeacon(this.#intervalMs)
    this.#intervalMs = Math.min(maxBeaconIntervalMs, 2 * this.#intervalMs)
  }

  #scheduleBeacon(ms: number): void {
    clearTimeout(this.#timer)
    this.#nextBeaconAt = Date.now() + ms
    this.#timer = setTimeout(() => this.#sendBeacon(), ms)
    this.#timer.unref()
  }

  #handleDatagram(bytes: Uint8Array, from: RemoteInfo): void {
    const beacon = this.#codec.decode(bytes)
    const own = this.#options.beacon
    if (beacon === undefined || beacon.cluster !== own.cluster || beacon.session === own.session) return
    if (this.#sessions.has(beacon.session)) return
    // A server on this machine can announce itself through any of its interfaces.
    if (this.#options.isLocal && !isLoopback(from.address) && !localAddresses.all().includes(from.address)) return
    this.#sessions.add(beacon.session)
    dropOldest(this.#sessions, maxDiscoveredServers)
    const address = formatAddress(from.address, beacon.port)
    if (!this.#addresses.has(address) && this.#addresses.size < maxDiscoveredServers) {
      this.#addresses.add(address)
      this.#options.onServerFound(address)
    }
    // Respond to a new server promptly, but send at most one beacon per `responseDelayMs`.
    this.#intervalMs = minBeaconIntervalMs
    if (this.#nextBeaconAt > Date.now() + responseDelayMs) this.#scheduleBeacon(responseDelayMs)
  }
}
