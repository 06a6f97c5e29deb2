import { createHash } from 'node:crypto'
import { readFileSync, readlinkSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { isLoopback, isUnspecified, parseAddress } from '../net/address/address.js'
import type { PeerPort } from '../peer/port.js'

let cachedNamespaceId: string | undefined

/**
 * Identifies this process's network namespace. An address such as `127.0.0.1:1111` refers to a different socket in each
 * container, so a peer name alone doesn't identify the socket that is bound or dialed.
 */
export function networkNamespaceId({ isReal }: PeerPort): string {
  return isReal ? (cachedNamespaceId ??= shortHash(readNetworkNamespace())) : 'simulated'
}

/**
 * Returns the peer's listener ID, which distinguishes peers that have the same name but listen on different sockets. It
 * is derived from the network namespace, plus the `bind` option if that is a specific address other than the host in
 * the peer's name.
 */
export function listenerId(port: PeerPort): string {
  const { bind, name, isReal } = port
  const isAtName = !isReal || bind === 'auto' || isUnspecified(bind) || bind === parseAddress(name).host
  return isAtName ? networkNamespaceId(port) : shortHash(`${networkNamespaceId(port)} ${bind}`)
}

/**
 * Whether connecting to the peer `name` might reach the wrong socket, because it has a loopback address and listens in
 * a different network namespace or on a different `bind` address. If so, a refused connection doesn't prove that the
 * peer is dead.
 *
 * @param site that peer's {@link listenerId}, or an empty string if it is unknown
 */
export function mayReachWrongSocket(port: PeerPort, name: string, site: string): boolean {
  return site !== '' && site !== networkNamespaceId(port) && isLoopback(parseAddress(name).host)
}

/**
 * Returns a string that identifies this machine and network namespace. Linux reuses a namespace's number only after its
 * last process has exited, so two live namespaces never get the same string.
 */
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
