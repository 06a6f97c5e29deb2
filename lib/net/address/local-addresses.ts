import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os'
import { type Address, ipFamily, parseHost } from './address.js'

/** What this machine knows about its own addresses. */
export interface LocalAddresses {
  /** The IP addresses of all interfaces, in canonical form. None if the system refuses to list them. */
  all(): string[]
  /** The source address of the route to an IP address. Undefined without a route. */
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

/** The addresses of all interfaces. Undefined if the system refuses the list, as systemd does without `AF_NETLINK`. */
export function interfaceAddresses(): NetworkInterfaceInfo[] | undefined {
  try {
    return Object.values(networkInterfaces()).flatMap((entries = []) => entries)
  } catch {
    return undefined
  }
}

/** Without the name of the interface, which a link-local address ends with. */
function stripZone(reported: string): string {
  return parseHost(reported.replace(/%.*/, ''))
}
