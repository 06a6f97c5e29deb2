/**
 * A low-bandwidth link between two processes. Each has its own network namespace, and the bridge between them is in the
 * script's namespace. There is no route to the outside, and the kernel removes each namespace after its process exits.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { interfaceBytes } from './interface-bytes.js'
import { enterNetworkNamespace } from './network.js'

const subnet = '10.77.0.0/24'
/** The addresses of the two ends. */
export const hosts = ['10.77.0.1', '10.77.0.2'] as const

export interface ThrottledLink {
  /** Silently drops all packets in transit, so that neither end's kernel notices. */
  cut(): void
  restore(): void
  /** The number of bytes delivered to the second process so far, including packet headers. */
  deliveredBytes(): number
  /**
   * Removes the link. This must be done explicitly, because sockets that are still closing keep a network namespace
   * alive after its process exits. That namespace would then respond on the IP addresses that the next link reuses.
   */
  remove(): void
}

const addBridgeCommand = 'ip link add bridge0 up type bridge'
/**
 * Builds the command that throttles a bridge port. The limit is applied at the bridge to imitate a router, because a
 * queue on the sender's own interface would slow its sockets directly.
 */
const rateLimitCommand = (port: string, bitsPerSecond: number): string =>
  `tc qdisc add dev ${port} root tbf rate ${bitsPerSecond}bit burst 10000 latency 50ms`

const shell = (commands: string): void => void execFileSync('sh', ['-ec', commands])

/** Returns the reason why this process can't create the link, or undefined if it can. */
export function linkUnavailableReason(): string | undefined {
  if (process.getuid?.() !== 0) return 'its link needs root'
  const trial = `${addBridgeCommand}
    ip link add port0 type veth peer name eth0
    ${rateLimitCommand('port0', 1e6)}
    nsenter -t $$ -n true`
  if (spawnSync('unshare', ['-n', 'sh', '-ec', trial]).status === 0) return undefined
  return 'its link needs network namespaces, veth, bridge and tbf, with ip and tc: apt-get install iproute2'
}

/** Restarts the script in its own network namespace, leaving the machine's interfaces untouched. */
export async function startNetwork(): Promise<void> {
  const reason =
    linkUnavailableReason() ?? ((await enterNetworkNamespace('root')) ? undefined : 'it got no network namespace')
  if (reason !== undefined) throw new Error(`the benchmark cannot run: ${reason}`)
}

/**
 * Links two children that were started with `ownNetwork`, and assigns them the addresses in {@link hosts}. Call
 * {@link startNetwork} first.
 */
export function connect(pids: readonly [number, number], bitsPerSecond: number): ThrottledLink {
  shell(addBridgeCommand)
  for (const [i, pid] of pids.entries()) {
    const port = `port${pid}`
    // Without `gso_max_segs`, up to 64 kB would pass through the queue as one packet. CUBIC is set explicitly because
    // some machines override that Linux default.
    shell(`ip link add ${port} type veth peer name eth0 netns ${pid}
      ip link set ${port} master bridge0 up
      ${rateLimitCommand(port, bitsPerSecond)}
      nsenter -t ${pid} -n sh -ec 'ip link set lo up
        ip address add ${hosts[i]}/24 dev eth0
        ip link set eth0 gso_max_segs 1 up
        ip route replace ${subnet} dev eth0 congctl cubic'`)
  }
  return {
    cut: () => shell(`ip link set port${pids[1]} nomaster`),
    restore: () => shell(`ip link set port${pids[1]} master bridge0`),
    deliveredBytes: () => interfaceBytes(`port${pids[1]}`),
    remove: () => shell('ip link delete bridge0'),
  }
}
