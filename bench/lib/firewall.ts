/**
 * A firewall that drops all inbound loopback packets for one process. Each process gets its own Unix group ID, so that
 * the firewall can identify the connections that it opens.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { statSync } from 'node:fs'
import { enterNetworkNamespace } from './network.js'

const table = 'inet bench'
const rules = `table ${table} {
  chain output { type filter hook output priority 0; }
  chain input { type filter hook input priority 0; }
}`

/** The most recently assigned group ID, or undefined while the firewall is off. */
let lastGroupId: number | undefined

const nft = (commands: string): void => void execFileSync('nft', [commands])

/** Returns the reason why this process can't use the firewall, or undefined if it can. */
export function firewallUnavailableReason(): string | undefined {
  if (process.getuid?.() !== 0) return 'its firewall needs root'
  if (spawnSync('unshare', ['-n', 'sh', '-c', 'ip link set lo up && nft "$0"', rules]).status === 0) return undefined
  return 'its firewall needs network namespaces, with nft and ip on the path: apt-get install nftables iproute2'
}

/**
 * Restarts the script in its own network namespace and sets up the firewall there, leaving the machine's firewall
 * untouched.
 */
export async function startFirewall(): Promise<void> {
  const reason =
    firewallUnavailableReason() ?? ((await enterNetworkNamespace('root')) ? undefined : 'it got no network namespace')
  if (reason !== undefined) throw new Error(`the benchmark cannot run: ${reason}`)
  nft(rules)
  lastGroupId = 50_000
}

/**
 * Returns the `spawn` option that gives a process its own group ID, so that {@link blockInbound} can identify its
 * connections.
 */
export function assignGroupId(): { gid?: number } {
  if (lastGroupId === undefined) return {}
  const gid = ++lastGroupId
  nft(`add rule ${table} output ct state new meta skgid ${gid} ct mark set ${gid}`)
  return { gid }
}

/**
 * Drops all packets sent to a member's address, and all replies on its outbound connections. The member can still send.
 */
export function blockInbound(pid: number, address: string): void {
  if (lastGroupId === undefined) throw new Error('call startFirewall before the processes start')
  nft(`add rule ${table} input meta l4proto { tcp, udp } th dport ${address.split(':').at(-1)} drop
    add rule ${table} input ct direction reply ct mark ${statSync(`/proc/${pid}`).gid} drop`)
}
