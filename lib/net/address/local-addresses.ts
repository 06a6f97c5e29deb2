import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os'
import { type Address, ipFamily, parseHost } from './address.js'

/** Provides information about this machine's own addresses. */
export interface LocalAddresses {
  /**
   * Returns the IP addresses of all interfaces in canonical form, or an empty list if the OS doesn't allow listing
   * them.
   */
  all(): string[]
  /** Resolves to the source address of the route to an IP address, or to undefined if there is no route. */
  sourceAddressFor(target: Address): Promise<string | undefined>
}

export const localAddresses: LocalAddresses = {
  all: () => interfaceAddresses()?.map(({ address }) => stripZone(address)) ?? [],

  async sourceAddressFor({ host, port }) {
    const socket = createSocket(ipFamily(host) === 6 ? 'udp6' : 'udp4')
    try {
      // Connecting a UDP socket selects the route, and sends nothing.
      socket.connect(port, host)
      await once(socket, 'connect')
      return stripZone(socket.address().address)
    } catch {
      return undefined
    } finally {
      socket.close()
    }
  },
}

/**
 * Returns the addresses of all interfaces, or undefined if listing them is denied, as under systemd without
 * `AF_NETLINK`.
 */
export function interfaceAddresses(): NetworkInterfaceInfo[] | undefined {
  try {
    return Object.values(networkInterfaces()).flatMap((entries = []) => entries)
  } catch {
    return undefined
  }
}

/** Removes the interface name from the end of a link-local address, and returns the canonical host. */
function stripZone(reported: string): string {
  return parseHost(reported.replace(/%.*/, ''))
}
