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
 * Identifies where a peer listens: its network namespace, plus its `bind` if that differs from the address in its name.
 */
export function listenerId(port: PeerPort): string {
  const { bind, name, isReal } = port
  const isAtName = !isReal || bind === 'auto' || isUnspecified(bind) || bind === parseAddress(name).host
  return isAtName ? networkNamespaceId(port) : shortHash(`${networkNamespaceId(port)} ${bind}`)
}

/**
 * Whether the member's loopback address may lead to a different socket from here. If so, a refused connection doesn't
 * prove that it is dead.
 *
 * @param site the member's {@link listenerId}, or an empty string if it is unknown
 */
export function mayDialWrongSocket(port: PeerPort, name: string, site: string): boolean {
  return site !== '' && site !== networkNamespaceId(port) && isLoopback(parseAddress(name).host)
}

/**
 * Linux reuses a network namespace's number only after its last process has exited, so live namespaces never share an
 * ID.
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
