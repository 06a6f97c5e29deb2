import { createHash } from 'node:crypto'
import { readFileSync, readlinkSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { isLoopback, isUnspecified, parseAddress } from '../net/address/address.js'
import type { PeerPort } from '../peer/port.js'

let cachedNamespaceId: string | undefined

/**
 * Identifies the network stack of this process. An address such as `127.0.0.1:1111` is another socket in each
 * container, so a name alone does not show whose port a peer holds or dials.
 */
export function networkNamespaceId({ isReal }: PeerPort): string {
  return isReal ? (cachedNamespaceId ??= shortHash(readNetworkNamespace())) : 'simulated'
}

/** Identifies where a peer listens: its network stack, plus its `bind` if that differs from the address in its name. */
export function listenerId(port: PeerPort): string {
  const { bind, name, isReal } = port
  const isAtName = !isReal || bind === 'auto' || isUnspecified(bind) || bind === parseAddress(name).host
  return isAtName ? networkNamespaceId(port) : shortHash(`${networkNamespaceId(port)} ${bind}`)
}

/**
 * Whether this peer would dial another socket than that of a member, so that a refusal proves nothing about it.
 *
 * @param site the member's {@link siteOf}; empty if it is unknown
 */
export function mayDialWrongSocket(port: PeerPort, name: string, site: string): boolean {
  return site !== '' && site !== networkNamespaceId(port) && isLoopback(parseAddress(name).host)
}

/** Linux reuses the number of a network namespace only after its last process has ended, so live stacks differ. */
function readNetworkNamespace(): string {
  const tryRead = (act: () => string): string | undefined => {
    try {
      return act()
    } catch {
      return undefined
    }
  }
  const readOnLinux = () =>
    `${readFileSync('/proc/sys/kernel/random/boot_id', 'utf8')} ${readlinkSync('/proc/self/ns/net')}`
  const readMacAddresses = () => String(Object.values(networkInterfaces()).map((addresses) => addresses?.[0]?.mac))
  return `${tryRead(hostname)} ${tryRead(readOnLinux) ?? tryRead(readMacAddresses)}`
}

function shortHash(text: string): string {
  return createHash('sha256').update(text).digest('base64url').slice(0, 16)
}
