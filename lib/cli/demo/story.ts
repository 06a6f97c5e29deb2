import { readFile } from 'node:fs/promises'
import { cpus, freemem, hostname, loadavg, platform } from 'node:os'
import type { DemoCluster, PeerProcess } from './cluster.js'
import { now, type DemoCommand, type Report, type CountResult } from './report.js'
import type { Screen } from './screen.js'

const peerCount = 5
/**
 * Timeouts in milliseconds for starting a process (`startTimeoutMs`), counting primes (`countTimeoutMs`) and every
 * other step (`stepTimeoutMs`).
 */
const startTimeoutMs = 30_000
const countTimeoutMs = 15_000
const stepTimeoutMs = 5_000
/** TTL of the key that demonstrates expiry, in milliseconds. */
const expiringKeyTtlMs = 700
/** The workload that peer 1 distributes across the other peers. */
const countCommand = {
  do: 'count',
  below: 1_000_000,
  calls: 100,
  workers: peerCount - 1,
} as const satisfies DemoCommand
/** Number of calls that a worker completes in the failover step before the demo kills it. */
const callsBeforeKill = 10

/**
 * Runs the demo step by step. If a step times out, rejects with an error that names the peers that didn't complete the
 * step.
 */
export async function runDemo(cluster: DemoCluster, screen: Screen, stay: boolean): Promise<void> {
  const machine = `${hostname()} (${platform()}, ${cpus().length} cores)`
  screen.line(`telepathine demo: ${peerCount} processes on ${machine}, one cluster\n`)
  await startCluster(cluster, screen)
  await demoSet(cluster, screen)
  await demoSay(cluster, screen)
  await demoExpiry(cluster, screen)
  await demoDelete(cluster, screen)
  const primes = await demoCalls(cluster, screen)
  const victim = cluster.peers[peerCount - 1] as PeerProcess
  await killDuringCalls(cluster, screen, victim, primes)
  await restartPeer(cluster, screen, victim)
  if (stay) printJoinInstructions(cluster, screen)
  else screen.line(`\nAll steps succeeded. To keep the cluster running and join it: ${demoCommandLine()} --stay`)
}

/**
 * Returns the command that reruns the demo. It suggests `npm start` only if the demo was launched that way, because in
 * a project that depends on this package, `npm start` would run that project instead.
 */
function demoCommandLine(): string {
  return process.env['npm_lifecycle_event'] === 'start' ? 'npm start --' : 'npx telepathine demo'
}

async function startCluster(cluster: DemoCluster, screen: Screen): Promise<void> {
  const startedAt = now()
  for (let i = 0; i < peerCount; i++) cluster.launch()
  const [first, ...others] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  first.send({ do: 'start', port: 0, seeds: [] })
  await waitForAll([first], 'has started', (report) => report.what === 'started', startedAt, startTimeoutMs)
  for (const peer of others) peer.send({ do: 'start', port: 0, seeds: [first.name] })
  const started = await waitForAll(
    cluster.peers,
    'has started',
    (report) => report.what === 'started',
    startedAt,
    startTimeoutMs,
  )
  const up = latestTime(started)
  screen.step(up - startedAt, 'start', `${peerCount} peers, each given only the address of peer 1`)
  for (const peer of cluster.peers) screen.detail(`peer ${peer.number} is ${peer.name}, process ${peer.pid}`)
  const met = await waitForAll(
    cluster.peers,
    `${peerCount - 1} others are known`,
    reportsAllPeersLive,
    startedAt,
    stepTimeoutMs,
  )
  const ms = Math.max(0, latestTime(met) - up)
  screen.step(ms, 'meet', `every peer knows the ${peerCount - 1} others, timed from the last peer's start`)
}

async function demoSet(cluster: DemoCluster, screen: Screen): Promise<void> {
  const [first, second] = cluster.peers as [PeerProcess, PeerProcess]
  const machine = { host: hostname(), cores: cpus().length, load: loadavg()[0], freeMB: Math.round(freemem() / 1e6) }
  const facts: DemoCommand = { do: 'set', key: 'machine', value: machine }
  await showPropagation(cluster, screen, first, facts, `sets machine = ${JSON.stringify(machine)}`)
  const readme = await readFile(new URL('README.md', import.meta.resolve('telepathine/package.json')), 'utf8')
  const size = Buffer.byteLength(readme).toLocaleString('en')
  const text: DemoCommand = { do: 'set', key: 'readme', value: readme }
  await showPropagation(cluster, screen, second, text, `sets readme = the ${size} bytes of README.md`)
}

async function demoSay(cluster: DemoCluster, screen: Screen): Promise<void> {
  const [, , third] = cluster.peers as [PeerProcess, PeerProcess, PeerProcess]
  const data = { memoryMB: Math.round(process.memoryUsage.rss() / 1e6), upMS: Math.round(process.uptime() * 1_000) }
  await showPropagation(
    cluster,
    screen,
    third,
    { do: 'say', event: 'status', data },
    `says status ${JSON.stringify(data)}`,
  )
}

async function demoExpiry(cluster: DemoCluster, screen: Screen): Promise<void> {
  const [, , , fourth] = cluster.peers as [PeerProcess, PeerProcess, PeerProcess, PeerProcess]
  const startedAt = now()
  const expiresAt = Date.now() + expiringKeyTtlMs
  fourth.send({ do: 'set', key: 'lease', value: fourth.pid, expiresAt })
  await waitForAll(
    peersExcept(cluster, fourth),
    'lease is known',
    matchKeyReport('set', fourth, 'lease'),
    startedAt,
    stepTimeoutMs,
  )
  const ended = matchKeyReport('expired', fourth, 'lease')
  const gone = await waitForAll(cluster.peers, 'lease has expired', ended, startedAt, expiringKeyTtlMs + stepTimeoutMs)
  const all = formatPeerNumbers(cluster.peers)
  screen.step(
    latestTime(gone) - startedAt,
    'expire',
    `peer 4 set lease for ${expiringKeyTtlMs} ms; expiry seen by ${all}`,
  )
}

async function demoDelete(cluster: DemoCluster, screen: Screen): Promise<void> {
  const [first] = cluster.peers as [PeerProcess]
  await showPropagation(cluster, screen, first, { do: 'delete', key: 'machine' }, 'deletes machine')
}

/** Distributes calls across the workers. Returns the number of primes that they found. */
async function demoCalls(cluster: DemoCluster, screen: Screen): Promise<number> {
  const [caller, ...workers] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  const startedAt = now()
  for (const worker of workers) worker.send({ do: 'serve' })
  caller.send(countCommand)
  const { at, tally } = await waitForCount(caller, startedAt)
  const task = `count the primes below ${countCommand.below.toLocaleString('en')}`
  screen.step(
    at - startedAt,
    'call',
    `peer 1 makes ${countCommand.calls} calls to ${task}: ${tally.primes.toLocaleString('en')}`,
  )
  printResponseCounts(screen, workers, tally)
  return tally.primes
}

/** Runs the calls again, and kills a worker partway through. The result must be the same. */
async function killDuringCalls(
  cluster: DemoCluster,
  screen: Screen,
  victim: PeerProcess,
  primes: number,
): Promise<void> {
  const [caller, ...workers] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  const survivors = peersExcept(cluster, victim)
  const startedAt = now()
  victim.send({ do: 'hold', afterCalls: callsBeforeKill })
  await waitForAll([victim], 'is ready', (report) => report.what === 'did' && report.order === 'hold', 0, stepTimeoutMs)
  caller.send(countCommand)
  await waitForAll([victim], 'is in a call', (report) => report.what === 'holding', startedAt, countTimeoutMs)
  const killed = now()
  await victim.kill()
  const lost = await waitForAll(
    survivors,
    `peer ${victim.number} is dead`,
    matchPeerLostReport(victim),
    killed,
    stepTimeoutMs,
  )
  const what = `the same calls again, but peer ${victim.number} gets SIGKILL midway`
  screen.step(latestTime(lost) - killed, 'kill', `${what}; noticed by ${formatPeerNumbers(survivors)}`)

  const { at, tally } = await waitForCount(caller, startedAt)
  if (tally.primes !== primes) throw new Error(`the second count must find ${primes} primes, got ${tally.primes}`)
  const retried = `${tally.retried} retried on another peer`
  screen.step(at - killed, 'carry on', `all calls completed, ${retried}; again ${primes.toLocaleString('en')} primes`)
  printResponseCounts(screen, workers, tally)
}

/** Waits for the result of the `count` command. */
async function waitForCount(caller: PeerProcess, since: number): Promise<{ at: number; tally: CountResult }> {
  const hasEnded = ({ what }: Report): boolean => what === 'counted' || what === 'failed'
  const [ended] = await waitForAll([caller], 'all calls have completed', hasEnded, since, countTimeoutMs)
  const report = ended as Extract<Report, { what: 'counted' | 'failed' }>
  if (report.what === 'failed') throw new Error(`a call from peer ${caller.number} failed: ${report.message}`)
  return report
}

function printResponseCounts(screen: Screen, workers: readonly PeerProcess[], { answers }: CountResult): void {
  for (const { number, name, isRunning } of workers) {
    const calls = answers[name] ?? 0
    screen.detail(`peer ${number} ${'■'.repeat(calls)} ${calls} completed${isRunning ? '' : ', then killed'}`)
  }
}

async function restartPeer(cluster: DemoCluster, screen: Screen, victim: PeerProcess): Promise<void> {
  const survivors = peersExcept(cluster, victim)
  const [first] = cluster.peers as [PeerProcess]
  const startedAt = now()
  const restarted = cluster.launch(victim)
  restarted.send({ do: 'start', port: victim.port, seeds: [first.name] })
  const [started] = await waitForAll(
    [restarted],
    'has started again',
    (report) => report.what === 'started',
    startedAt,
    startTimeoutMs,
  )
  const up = started?.at ?? startedAt
  const readme = matchKeyReport('set', cluster.peers[1] as PeerProcess, 'readme')
  const caughtUp = await waitForAll([restarted], 'readme is known again', readme, startedAt, stepTimeoutMs)
  const welcome = (report: Report) => report.what === 'live' && report.peers.includes(restarted.name)
  const back = await waitForAll(survivors, `peer ${restarted.number} is back`, welcome, startedAt, stepTimeoutMs)
  await waitForAll([restarted], `${peerCount - 1} others are known`, reportsAllPeersLive, startedAt, stepTimeoutMs)
  const what = `peer ${restarted.number} is back as process ${restarted.pid}`
  screen.step(Math.max(0, latestTime(back) - up), 'return', `${what}; seen by ${formatPeerNumbers(survivors)}`)
  screen.step(Math.max(0, latestTime(caughtUp) - up), 'catch up', 'it has recovered readme, which peer 2 set earlier')
}

/** Prints instructions for joining the cluster, and then logs peers as they join or leave. */
function printJoinInstructions(cluster: DemoCluster, screen: Screen): void {
  const [first] = cluster.peers as [PeerProcess]
  const join = `new Telepathine(0, ['${first.name}'])`
  const isSource = import.meta.url.endsWith('.ts')
  const node = isSource ? 'node --import tsx' : 'node'
  const entryPoint = isSource ? './lib/index.js' : 'telepathine'
  screen.line('\nThe cluster runs until Ctrl-C. To join it from another terminal, in this directory:\n')
  const program = `import { Telepathine } from '${entryPoint}'; ${join}.on('set', console.log).start()`
  screen.line(`  ${node} --input-type=module -e "${program}"\n`)
  screen.line(`From your own program: ${join}.start()`)
  const known = new Set(cluster.peers.map((peer) => peer.name))
  first.forwardReports((report) => {
    if (report.what === 'lost' && known.delete(report.peer)) screen.line(`${report.peer} is gone (${report.reason})`)
    if (report.what !== 'live') return
    for (const peer of report.peers) if (!known.has(peer)) screen.line(`${peer} has joined`)
    for (const peer of report.peers) known.add(peer)
  })
  for (const peer of cluster.peers.slice(1)) peer.forwardReports(() => undefined)
}

/** Sends a command to one peer, waits until all the others report its effect, and prints how long that took. */
async function showPropagation(
  cluster: DemoCluster,
  screen: Screen,
  peer: PeerProcess,
  order: DemoCommand,
  text: string,
): Promise<void> {
  const others = peersExcept(cluster, peer)
  const sentAt = now()
  peer.send(order)
  const [did] = await waitForAll([peer], text, (report) => report.what === 'did', sentAt, stepTimeoutMs)
  const verb = order.do === 'say' ? 'heard' : order.do === 'delete' ? 'seen' : 'known'
  const seen = (report: Report) =>
    order.do === 'say'
      ? report.what === 'heard' && report.event === order.event
      : order.do === 'set'
        ? matchKeyReport('set', peer, order.key)(report)
        : order.do === 'delete' && matchKeyReport('deleted', peer, order.key)(report)
  const reports = await waitForAll(others, `peer ${peer.number} ${text}, ${verb}`, seen, sentAt, stepTimeoutMs)
  const ms = latestTime(reports) - (did?.at ?? sentAt)
  screen.step(ms, order.do, `peer ${peer.number} ${text}; ${verb} by ${formatPeerNumbers(others)}`)
}

/**
 * Waits for every peer to send a matching report at or after `since`. After `ms`, rejects with an error that lists the
 * missing peers.
 */
async function waitForAll(
  peers: readonly PeerProcess[],
  did: string,
  test: (report: Report) => boolean,
  since: number,
  ms: number,
): Promise<Report[]> {
  const reports = await Promise.all(peers.map((peer) => peer.report(test, since, ms)))
  const missing = peers.filter((_, i) => !reports[i])
  if (missing.length > 0) throw new Error(`did not happen within ${ms} ms: "${did}" by ${formatPeerNumbers(missing)}`)
  return reports.filter((report) => report !== undefined)
}

function reportsAllPeersLive(report: Report): boolean {
  return report.what === 'live' && report.peers.length === peerCount - 1
}

function matchKeyReport(
  what: 'set' | 'deleted' | 'expired',
  peer: PeerProcess,
  key: string,
): (report: Report) => boolean {
  return (report) => report.what === what && report.peer === peer.name && report.key === key
}

function matchPeerLostReport(peer: PeerProcess): (report: Report) => boolean {
  return (report) => report.what === 'lost' && report.peer === peer.name
}

function peersExcept(cluster: DemoCluster, peer: PeerProcess): PeerProcess[] {
  return cluster.peers.filter((other) => other !== peer)
}

function formatPeerNumbers(peers: readonly PeerProcess[]): string {
  const all = peers.map((peer) => peer.number)
  return `${all.length === 1 ? 'peer' : 'peers'} ${all.join(' ')}`
}

function latestTime(reports: readonly Report[]): number {
  return Math.max(...reports.map((report) => report.at))
}
