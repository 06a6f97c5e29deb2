/**
 * A soak test in which five processes use keys, maps, counters, events, calls and jobs, while a model checks all
 * results. The first process lives for the whole run, and its memory usage is reported. The others are restarted and
 * killed. Any difference from the model results in exit code 1. bench/PROFILES.md describes which data may be lost when
 * a process is killed. With `--guests`, the membership churn test in `guests.ts` runs too.
 *
 * ```
 * node --import tsx bench/endurance/main.ts [--minutes 40] [--seed 1] [--guests 0] [--snapshots <dir>]
 * ```
 */
import { mkdirSync, openSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { randomChance, seededRandom, shuffle } from '../../lib/common/pure/random.js'
import type { EnduranceCommands } from '../children/endurance.js'
import { endAll, spawnChild, type Child } from '../lib/child.js'
import { directoryBytes, createTempDir } from '../lib/directories.js'
import { freePorts } from '../lib/peers.js'
import { log } from '../lib/report.js'
import { summarize } from '../lib/sample.js'
import { now, sleep } from '../lib/time.js'
import { directories, maxDirectoryBytes, directorySizes } from './directories.js'
import { runPeerChurn } from './guests.js'
import { MessageModel, type Incarnation } from './messages.js'
import type { Observation, Operation, TableContents } from './operations.js'
import { processSettings, type ProcessSettings } from './settings.js'
import { TableModel } from './tables.js'
import { activeTables, allTables, generateCleanup, generateStep, retiredTables } from './workload.js'

interface Member extends Incarnation {
  readonly port: number
  readonly settings: ProcessSettings
  readonly child: Child<EnduranceCommands>
}

const stringOption = { type: 'string' } as const
const { values: args } = parseArgs({
  options: { minutes: stringOption, seed: stringOption, guests: stringOption, snapshots: stringOption },
})
const [minutes, seed, guests] = [Number(args.minutes ?? 40), Number(args.seed ?? 1), Number(args.guests ?? 0)]
if (!(minutes > 0)) throw new Error(`--minutes must be a positive number, got ${args.minutes}`)
if (!Number.isSafeInteger(seed)) throw new Error(`--seed must be an integer, got ${args.seed}`)
if (!Number.isSafeInteger(guests) || guests < 0)
  throw new Error(`--guests must be an integer from 0, got ${args.guests}`)
if (args.snapshots !== undefined) mkdirSync(args.snapshots, { recursive: true })

const [stepsPerRound, stepMs] = [8, 125]
/** The probability that a round stops or kills a process. It doesn't apply to a round that starts a replacement. */
const terminationProbability = 0.1
/** How long the processes have to converge with the model after a round. */
const convergenceTimeoutMs = 30_000
const maxDifferences = 100
const reportCount = 8

const random = seededRandom(seed)
const runDir = createTempDir()
const journal = openSync(join(runDir, 'journal'), 'a+')
const incarnations: Member[] = []
const tables = new TableModel()
const messages = new MessageModel(incarnations, reportDifference)
const counts: Record<string, number> = {}
const count = (what: string): void => void (counts[what] = (counts[what] ?? 0) + 1)
let live: Member[] = []
let [round, step, differences, slowestSettleMs] = [0, 0, 0, 0]
let partialJournalLine = ''

const shouldContinue = (): boolean => differences < maxDifferences

function reportDifference(difference: string): void {
  differences++
  console.log(`difference in round ${round}: ${difference}`)
}

/**
 * Starts a process. As soon as it has joined, checks its copies of some tables against the model.
 *
 * @param settled the names of the tables to check, which are no longer being modified
 */
async function start(
  port: number | undefined,
  settings: ProcessSettings,
  seeds: string[],
  settled: string[],
): Promise<Member> {
  port ??= (await freePorts(1))[0] as number
  const child = await spawnChild<EnduranceCommands>('endurance', { execArgv: ['--expose-gc'] })
  const [serial, name] = [incarnations.length, `127.0.0.1:${port}`]
  const member: Member = {
    serial,
    name,
    port,
    settings,
    child,
    startedAt: now(),
    joinedAt: Infinity,
    saidAt: [],
    latest: new Map(),
  }
  incarnations.push(member)
  const view = await child.call('start', { serial, port, seeds, runDir, settings }, settled)
  member.joinedAt = now()
  for (const difference of tables.differences([view])) reportDifference(`on joining, ${difference}`)
  return member
}

/** Runs operations on a process, and applies them to the model. */
async function execute(
  member: Member,
  operations: Operation[],
  how: 'run' | 'stop',
  willBeKilled = false,
): Promise<void> {
  for (const each of operations) {
    count('table' in each ? `${each.table.split(' ')[0]} ${each.kind}` : each.kind)
    if (each.kind === 'say') member.saidAt.push(now())
    else if (each.kind === 'call' || each.kind === 'job') messages.expect(each, member)
    else tables.apply(each, step, willBeKilled)
  }
  await member.child.call(how, operations)
}

/** Kills a process, or shuts it down, in the middle of its work. */
async function end(member: Member, operations: Operation[], isKill: boolean): Promise<void> {
  live = live.filter((each) => each !== member)
  count(isKill ? 'kills' : 'graceful stops')
  if (!isKill && member.settings.counterHandoff !== false) count('graceful stops with counterHandoff')
  log(`round ${round}: process ${member.serial} at ${member.name} ${isKill ? 'is killed' : 'stops'}`)
  if (isKill) {
    const executing = execute(member, operations, 'run', true).catch(() => undefined)
    await (randomChance(random, 0.5) ? executing : sleep(random.below(3)))
    member.child.signal('SIGKILL')
    await executing
  } else {
    // A process that is shutting down starts no calls or jobs, and avoids data that other processes also write. Its
    // writes happen after the other processes have finished this step, and the model can't represent that order.
    const isOwn = (each: Operation): boolean =>
      each.kind === 'say' || each.kind === 'add' || ('table' in each && each.table.startsWith('keys'))
    await execute(member, operations.filter(isOwn), 'stop')
  }
  await member.child.end()
}

function readJournal(): void {
  const lines = (partialJournalLine + readFileSync(journal, 'utf8')).split('\n')
  partialJournalLine = lines.pop() ?? ''
  for (const line of lines) {
    const [serial, seen] = JSON.parse(line) as [number, Observation]
    messages.observe(incarnations[serial] as Member, seen)
  }
}

/** Waits until all processes agree with the model, and reports what still differs after `convergenceTimeoutMs`. */
async function waitForConvergence(shared: string[], ended?: Member, killed?: Member): Promise<void> {
  const writers = ended === undefined ? live : [...live, ended]
  const names = [...shared, ...writers.map(({ name }) => `keys ${name}`)]
  const startedAt = now()
  let views: TableContents[]
  let found: string[]
  do {
    await sleep(200)
    views = await Promise.all(live.map(({ child }) => child.call('view', names)))
    const lists = await Promise.all(live.map(async ({ name, child }) => [name, ...(await child.call('livePeers'))]))
    const members = String(live.map(({ name }) => name).sort())
    readJournal()
    found = [
      ...tables.differences(views),
      ...writers.flatMap((sender) => messages.findMissingEvents(sender, live, sender === killed)),
      ...messages.findUnfinishedTasks(killed),
      ...lists.filter((list) => String([...list].sort()) !== members).map((list) => `alive for ${list.join(', ')}`),
    ]
  } while (found.length > 0 && now() - startedAt < convergenceTimeoutMs)
  slowestSettleMs = Math.max(slowestSettleMs, now() - startedAt)
  for (const difference of found) reportDifference(difference)
  tables.resetToView(views[0] ?? {})
  messages.validateFinishedTasks(killed)
  if (killed && longLivedMember.latest.get(killed.serial) !== killed.saidAt.length) count('kills that lost events')
  const { unfinished, dead } = await longLivedMember.child.call('jobsLeft')
  if (unfinished > 0 || dead !== messages.counts['dead letters'])
    reportDifference(`${unfinished} jobs are left, ${dead} dead`)
}

/**
 * Runs one round of the soak test. If the previous round terminated a process (`before`), this round starts a
 * replacement. Otherwise, it sometimes terminates a process, which it then returns.
 */
async function runRound(before: Member | undefined): Promise<Member | undefined> {
  const retired = shuffle(random, retiredTables(round))
  const joining =
    before &&
    start(
      randomChance(random, 0.5) ? before.port : undefined,
      before.settings,
      [(live[random.below(4)] as Member).name],
      retired.slice(0, 500),
    )
  const ended =
    before === undefined && randomChance(random, terminationProbability) ? live[1 + random.below(4)] : undefined
  const killed = randomChance(random, 0.5) ? ended : undefined
  const lastStep = random.below(stepsPerRound)
  let ending: Promise<void> | undefined
  await execute(longLivedMember, generateCleanup(random, round), 'run')
  for (let i = 0; i < stepsPerRound; i++, step++) {
    const running = live.map(async (member) => {
      const operations = generateStep(random, round, member)
      if (member !== ended || i < lastStep) return execute(member, operations, 'run', member === killed)
      ending = end(member, operations, member === killed)
      if (member === killed) await ending
    })
    await Promise.all(running)
    await sleep(stepMs)
  }
  await ending
  if (joining !== undefined) live.push(await joining)
  readJournal()
  if (ended !== undefined) await longLivedMember.child.call('run', messages.reassignJobs(ended, longLivedMember))
  await waitForConvergence([...activeTables(round), ...retired.slice(0, 10)], ended, killed)
  if (ended !== undefined) tables.remove(`keys ${ended.name}`)
  return ended
}

/** Prints the first process's memory usage and how much state it holds. */
async function reportMemory(minute: number): Promise<void> {
  const metrics = await (await fetch(`http://${longLivedMember.name}/metrics`)).text()
  const held = metrics.matchAll(
    /^telepathine_((?:members|shared_entries|(?:shared|state|event|compression_saved)_bytes)\S*) (\d+)$/gm,
  )
  const stats = {
    ...(await longLivedMember.child.call('memory')),
    ...Object.fromEntries([...held].map(([, name = '', value]) => [name.replaceAll('"', ''), Number(value)])),
    'live maps': tables.countNonEmpty('map'),
    'live counters': tables.countNonEmpty('counter'),
    'shares per counter': summarize(await longLivedMember.child.call('sharesPerCounter', allTables(round))),
    ...directorySizes(runDir),
  }
  console.log(JSON.stringify({ minute, round, processes: incarnations.length, ...stats }))
}

/**
 * Kills the whole cluster, then checks that each directory restores all maps and counters, and that its size is
 * proportional to the data.
 */
async function checkDirectories(): Promise<void> {
  await Promise.all(
    live.filter(({ settings }) => settings.directory !== undefined).map(({ child }) => child.call('flush')),
  )
  for (const { child } of live) child.signal('SIGKILL')
  await endAll(live.map(({ child }) => child))
  for (const directory of directories) {
    const path = join(runDir, directory)
    const bytes = directoryBytes(path)
    const child = await spawnChild<EnduranceCommands>('endurance')
    const view = await child.call('restore', path, allTables(round))
    await child.end()
    for (const difference of tables.differences([view]))
      reportDifference(`in the ${directory} directory, ${difference}`)
    const compactedBytes = directoryBytes(path)
    const maxBytes = maxDirectoryBytes(directory, compactedBytes)
    if (bytes > maxBytes)
      reportDifference(`the ${directory} directory has ${bytes} bytes, but the limit is ${maxBytes}`)
    console.log(JSON.stringify({ directory, bytes, compactedBytes }))
  }
}

const longLivedMember = await start(undefined, processSettings[0], [], [])
live.push(longLivedMember)
for (const settings of processSettings.slice(1)) live.push(await start(undefined, settings, [longLivedMember.name], []))
log(`seed ${seed}, ${minutes} minutes, Node.js ${process.version}`)
await reportMemory(0)
const peerChurn = guests > 0 ? runPeerChurn(guests, minutes * 60_000) : undefined
const startedAt = now()
let ended: Member | undefined
for (let i = 1; i <= reportCount && shouldContinue(); i++) {
  const minute = (i * minutes) / reportCount
  for (; shouldContinue() && (now() - startedAt < minute * 60_000 || ended !== undefined); round++) {
    ended = await runRound(ended)
  }
  await waitForConvergence([...activeTables(round), ...retiredTables(round)])
  await reportMemory(minute)
  if (args.snapshots !== undefined && i % (reportCount / 2) === 0) {
    await longLivedMember.child.call(
      'snapshot',
      resolve(args.snapshots, `${i === reportCount ? 'end' : 'middle'}.heapsnapshot`),
    )
    // Wait for the cluster to converge again, because a heap snapshot blocks the process, and the others might have
    // declared it dead.
    await waitForConvergence(activeTables(round))
  }
}
if (peerChurn !== undefined && shouldContinue()) console.log(JSON.stringify(await peerChurn))
if (shouldContinue()) await checkDirectories()
console.log(
  JSON.stringify({ ...counts, ...messages.counts, 'slowest check, ms': Math.round(slowestSettleMs), differences }),
)
process.exit(differences === 0 ? 0 : 1)
