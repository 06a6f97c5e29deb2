import { readFile } from 'node:fs/promises'
import { cpus, freemem, hostname, loadavg, platform } from 'node:os'
import type { Cluster, PeerProcess } from './cluster.js'
import { now, type Order, type Report, type Tally } from './report.js'
import type { Screen } from './screen.js'

const peerCount = 5
/** Time limits for the start of a process, for a count of primes and for every other step, milliseconds. */
const startMs = 30_000
const countMs = 15_000
const stepMs = 5_000
/** Lifetime of the expiring key, milliseconds. */
const leaseMs = 700
/** The work that peer 1 spreads over the others. */
const count = { do: 'count', below: 1_000_000, calls: 100, workers: peerCount - 1 } as const satisfies Order
/** Calls of the second count that a worker answers before it is killed. */
const callsBeforeKill = 10

/** Runs the demo step by step. Rejects if a step exceeds its time limit, and names the peers that did not report it. */
export async function show(cluster: Cluster, screen: Screen, stay: boolean): Promise<void> {
  const machine = `${hostname()} (${platform()}, ${cpus().length} cores)`
  screen.line(`telepathine demo: ${peerCount} processes on ${machine}, one cluster\n`)
  await start(cluster, screen)
  await set(cluster, screen)
  await say(cluster, screen)
  await expire(cluster, screen)
  await remove(cluster, screen)
  const primes = await call(cluster, screen)
  const victim = cluster.peers[peerCount - 1] as PeerProcess
  await killAtWork(cluster, screen, victim, primes)
  await comeBack(cluster, screen, victim)
  if (stay) invite(cluster, screen)
  else screen.line(`\nAll steps succeeded. To keep the cluster running and join it: ${ownCommand()} --stay`)
}

/** In a project that has installed the package, `npm start` would run that project. */
function ownCommand(): string {
  return process.env['npm_lifecycle_event'] === 'start' ? 'npm start --' : 'npx telepathine demo'
}

async function start(cluster: Cluster, screen: Screen): Promise<void> {
  const begun = now()
  for (let i = 0; i < peerCount; i++) cluster.launch()
  const [first, ...others] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  first.order({ do: 'start', port: 0, seeds: [] })
  await everyone([first], 'has started', (report) => report.what === 'started', begun, startMs)
  for (const peer of others) peer.order({ do: 'start', port: 0, seeds: [first.name] })
  const started = await everyone(cluster.peers, 'has started', (report) => report.what === 'started', begun, startMs)
  const up = last(started)
  screen.step(up - begun, 'start', `${peerCount} peers, each given only the address of peer 1`)
  for (const peer of cluster.peers) screen.more(`peer ${peer.number} is ${peer.name}, process ${peer.pid}`)
  const met = await everyone(cluster.peers, `${peerCount - 1} others are known`, knowsAll, begun, stepMs)
  const ms = Math.max(0, last(met) - up)
  screen.step(ms, 'meet', `every peer knows the ${peerCount - 1} others, timed from the last peer's start`)
}

async function set(cluster: Cluster, screen: Screen): Promise<void> {
  const [first, second] = cluster.peers as [PeerProcess, PeerProcess]
  const machine = { host: hostname(), cores: cpus().length, load: loadavg()[0], freeMB: Math.round(freemem() / 1e6) }
  const facts: Order = { do: 'set', key: 'machine', value: machine }
  await spread(cluster, screen, first, facts, `sets machine = ${JSON.stringify(machine)}`)
  const readme = await readFile(new URL('README.md', import.meta.resolve('telepathine/package.json')), 'utf8')
  const size = Buffer.byteLength(readme).toLocaleString('en')
  const text: Order = { do: 'set', key: 'readme', value: readme }
  await spread(cluster, screen, second, text, `sets readme = the ${size} bytes of README.md`)
}

async function say(cluster: Cluster, screen: Screen): Promise<void> {
  const [, , third] = cluster.peers as [PeerProcess, PeerProcess, PeerProcess]
  const data = { memoryMB: Math.round(process.memoryUsage.rss() / 1e6), upMS: Math.round(process.uptime() * 1_000) }
  await spread(cluster, screen, third, { do: 'say', event: 'status', data }, `says status ${JSON.stringify(data)}`)
}

async function expire(cluster: Cluster, screen: Screen): Promise<void> {
  const [, , , fourth] = cluster.peers as [PeerProcess, PeerProcess, PeerProcess, PeerProcess]
  const begun = now()
  const expiresAt = Date.now() + leaseMs
  fourth.order({ do: 'set', key: 'lease', value: fourth.pid, expiresAt })
  await everyone(othersThan(cluster, fourth), 'lease is known', about('set', fourth, 'lease'), begun, stepMs)
  const ended = about('expired', fourth, 'lease')
  const gone = await everyone(cluster.peers, 'lease has expired', ended, begun, leaseMs + stepMs)
  const all = numbers(cluster.peers)
  screen.step(last(gone) - begun, 'expire', `peer 4 set lease for ${leaseMs} ms; expiry seen by ${all}`)
}

async function remove(cluster: Cluster, screen: Screen): Promise<void> {
  const [first] = cluster.peers as [PeerProcess]
  await spread(cluster, screen, first, { do: 'delete', key: 'machine' }, 'deletes machine')
}

/** Spreads calls over the workers. Returns the number of primes that they found. */
async function call(cluster: Cluster, screen: Screen): Promise<number> {
  const [caller, ...workers] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  const begun = now()
  for (const worker of workers) worker.order({ do: 'serve' })
  caller.order(count)
  const { at, tally } = await counted(caller, begun)
  const task = `count the primes below ${count.below.toLocaleString('en')}`
  screen.step(at - begun, 'call', `peer 1 makes ${count.calls} calls to ${task}: ${tally.primes.toLocaleString('en')}`)
  showAnswers(screen, workers, tally)
  return tally.primes
}

/** Repeats the calls, and kills a worker in the middle of them. The result must be the same. */
async function killAtWork(cluster: Cluster, screen: Screen, victim: PeerProcess, primes: number): Promise<void> {
  const [caller, ...workers] = cluster.peers as [PeerProcess, ...PeerProcess[]]
  const survivors = othersThan(cluster, victim)
  const begun = now()
  victim.order({ do: 'hold', afterCalls: callsBeforeKill })
  await everyone([victim], 'is ready', (report) => report.what === 'did' && report.order === 'hold', 0, stepMs)
  caller.order(count)
  await everyone([victim], 'is in a call', (report) => report.what === 'holding', begun, countMs)
  const killed = now()
  await victim.kill()
  const lost = await everyone(survivors, `peer ${victim.number} is dead`, losing(victim), killed, stepMs)
  const what = `the same calls again, but peer ${victim.number} gets SIGKILL midway`
  screen.step(last(lost) - killed, 'kill', `${what}; noticed by ${numbers(survivors)}`)

  const { at, tally } = await counted(caller, begun)
  if (tally.primes !== primes) throw new Error(`the second count must find ${primes} primes, got ${tally.primes}`)
  const retried = `${tally.retried} retried on another peer`
  screen.step(at - killed, 'carry on', `all calls completed, ${retried}; again ${primes.toLocaleString('en')} primes`)
  showAnswers(screen, workers, tally)
}

/** Waits for the result of the order `count`. */
async function counted(caller: PeerProcess, since: number): Promise<{ at: number; tally: Tally }> {
  const hasEnded = ({ what }: Report): boolean => what === 'counted' || what === 'failed'
  const [ended] = await everyone([caller], 'all calls have completed', hasEnded, since, countMs)
  const report = ended as Extract<Report, { what: 'counted' | 'failed' }>
  if (report.what === 'failed') throw new Error(`a call from peer ${caller.number} failed: ${report.message}`)
  return report
}

function showAnswers(screen: Screen, workers: readonly PeerProcess[], { answers }: Tally): void {
  for (const { number, name, isRunning } of workers) {
    const calls = answers[name] ?? 0
    screen.more(`peer ${number} ${'■'.repeat(calls)} ${calls} completed${isRunning ? '' : ', then killed'}`)
  }
}

async function comeBack(cluster: Cluster, screen: Screen, victim: PeerProcess): Promise<void> {
  const survivors = othersThan(cluster, victim)
  const [first] = cluster.peers as [PeerProcess]
  const begun = now()
  const again = cluster.launch(victim)
  again.order({ do: 'start', port: victim.port, seeds: [first.name] })
  const [started] = await everyone([again], 'has started again', (report) => report.what === 'started', begun, startMs)
  const up = started?.at ?? begun
  const readme = about('set', cluster.peers[1] as PeerProcess, 'readme')
  const caughtUp = await everyone([again], 'readme is known again', readme, begun, stepMs)
  const welcome = (report: Report) => report.what === 'live' && report.peers.includes(again.name)
  const back = await everyone(survivors, `peer ${again.number} is back`, welcome, begun, stepMs)
  await everyone([again], `${peerCount - 1} others are known`, knowsAll, begun, stepMs)
  const what = `peer ${again.number} is back as process ${again.pid}`
  screen.step(Math.max(0, last(back) - up), 'return', `${what}; seen by ${numbers(survivors)}`)
  screen.step(Math.max(0, last(caughtUp) - up), 'catch up', 'it has recovered readme, which peer 2 set earlier')
}

/** Prints how to join the cluster, and the peers that join or leave. */
function invite(cluster: Cluster, screen: Screen): void {
  const [first] = cluster.peers as [PeerProcess]
  const join = `new Telepathine(0, ['${first.name}'])`
  const isSource = import.meta.url.endsWith('.ts')
  const node = isSource ? 'node --import tsx' : 'node'
  const door = isSource ? './lib/index.js' : 'telepathine'
  screen.line('\nThe cluster runs until Ctrl-C. To join it from another terminal, in this directory:\n')
  const program = `import { Telepathine } from '${door}'; ${join}.on('set', console.log).start()`
  screen.line(`  ${node} --input-type=module -e "${program}"\n`)
  screen.line(`From your own program: ${join}.start()`)
  const known = new Set(cluster.peers.map((peer) => peer.name))
  first.follow((report) => {
    if (report.what === 'lost' && known.delete(report.peer)) screen.line(`${report.peer} is gone (${report.reason})`)
    if (report.what !== 'live') return
    for (const peer of report.peers) if (!known.has(peer)) screen.line(`${peer} has joined`)
    for (const peer of report.peers) known.add(peer)
  })
  for (const peer of cluster.peers.slice(1)) peer.follow(() => undefined)
}

/** Sends an order to one peer, waits until all others report the effect, and prints the time that it took. */
async function spread(cluster: Cluster, screen: Screen, peer: PeerProcess, order: Order, text: string): Promise<void> {
  const others = othersThan(cluster, peer)
  const asked = now()
  peer.order(order)
  const [did] = await everyone([peer], text, (report) => report.what === 'did', asked, stepMs)
  const verb = order.do === 'say' ? 'heard' : order.do === 'delete' ? 'seen' : 'known'
  const seen = (report: Report) =>
    order.do === 'say'
      ? report.what === 'heard' && report.event === order.event
      : order.do === 'set'
        ? about('set', peer, order.key)(report)
        : order.do === 'delete' && about('deleted', peer, order.key)(report)
  const reports = await everyone(others, `peer ${peer.number} ${text}, ${verb}`, seen, asked, stepMs)
  const ms = last(reports) - (did?.at ?? asked)
  screen.step(ms, order.do, `peer ${peer.number} ${text}; ${verb} by ${numbers(others)}`)
}

/** Waits for a matching report of every peer since the time `since`. Rejects after `ms` with the missing peers. */
async function everyone(
  peers: readonly PeerProcess[],
  did: string,
  test: (report: Report) => boolean,
  since: number,
  ms: number,
): Promise<Report[]> {
  const reports = await Promise.all(peers.map((peer) => peer.report(test, since, ms)))
  const missing = peers.filter((_, i) => !reports[i])
  if (missing.length > 0) throw new Error(`did not happen within ${ms} ms: "${did}" by ${numbers(missing)}`)
  return reports.filter((report) => report !== undefined)
}

function knowsAll(report: Report): boolean {
  return report.what === 'live' && report.peers.length === peerCount - 1
}

function about(what: 'set' | 'deleted' | 'expired', peer: PeerProcess, key: string): (report: Report) => boolean {
  return (report) => report.what === what && report.peer === peer.name && report.key === key
}

function losing(peer: PeerProcess): (report: Report) => boolean {
  return (report) => report.what === 'lost' && report.peer === peer.name
}

function othersThan(cluster: Cluster, peer: PeerProcess): PeerProcess[] {
  return cluster.peers.filter((other) => other !== peer)
}

function numbers(peers: readonly PeerProcess[]): string {
  const all = peers.map((peer) => peer.number)
  return `${all.length === 1 ? 'peer' : 'peers'} ${all.join(' ')}`
}

function last(reports: readonly Report[]): number {
  return Math.max(...reports.map((report) => report.at))
}
