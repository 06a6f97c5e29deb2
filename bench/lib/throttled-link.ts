/**
 * A narrow link between two processes. Each has a network namespace of its own, and the script's namespace has the
 * bridge between them. No route leads out, and the kernel removes each namespace after its process.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { interfaceBytes } from './interface-bytes.js'
import { enterNetworkNamespace } from './network.js'

const subnet = '10.77.0.0/24'
/** The addresses of the two ends. */
export const hosts = ['10.77.0.1', '10.77.0.2'] as const

export interface ThrottledLink {
  /** Drops all packets on the way, so that the kernels of both ends learn nothing. */
  cut(): void
  restore(): void
  /** The number of bytes delivered to the second process so far, including packet headers. */
  deliveredBytes(): number
  /** Closing sockets keep a namespace after its process has ended, and it would answer for the next link's hosts. */
  remove(): void
}

const addBridge = 'ip link add bridge0 up type bridge'
/** A queue at the sender's own interface would slow its sockets directly, as the queue of a router cannot. */
const rateLimitCommand = (port: string, bitsPerSecond: number): string =>
  `tc qdisc add dev ${port} root tbf rate ${bitsPerSecond}bit burst 10000 latency 50ms`

const shell = (commands: string): void => void execFileSync('sh', ['-ec', commands])

/** Says why this process cannot have the link, or returns undefined. */
export function linkUnavailableReason(): string | undefined {
  if (process.getuid?.() !== 0) return 'its link needs root'
  const trial = `${addBridge}
    ip link add port0 type veth peer name eth0
    ${rateLimitCommand('port0', 1e6)}
    nsenter -t $$ -n true`
  if (spawnSync('unshare', ['-n', 'sh', '-ec', trial]).status === 0) return undefined
  return 'its link needs network namespaces, veth, bridge and tbf, with ip and tc: apt-get install iproute2'
}

/** Restarts the script in a network of its own, so that the machine's interfaces stay as they are. */
export async function startNetwork(): Promise<void> {
  const reason =
    linkUnavailableReason() ?? ((await enterNetworkNamespace('root')) ? undefined : 'it got no network namespace')
  if (reason !== undefined) throw new Error(`the benchmark cannot run: ${reason}`)
}

/** Connects two children that have the option `ownNetwork`, after {@link startNetwork}. They get the {@link hosts}. */
export function connect(pids: readonly [number, number], bitsPerSecond: number): ThrottledLink {
  shell(addBridge)
  for (const [i, pid] of pids.entries()) {
    const port = `port${pid}`
    // Without `gso_max_segs`, up to 64 kB would pass the queue as one packet. CUBIC is Linux's default, which
    // some machines replace.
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
