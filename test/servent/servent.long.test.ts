/** Tests servents in separate processes. Set `SEED` and `ROUNDS` to vary the randomized run. */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { seededRandom, shuffle } from '../../lib/common/pure/random.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { Program } from '../fixtures/program.js'
import { previousRelease, buildCurrentPackage, releasedPackage } from '../fixtures/release.js'
import { freePorts } from '../fixtures/script.js'

const present = await buildCurrentPackage(t)
const run = await Program.of(t, join(import.meta.dirname, 'fixtures/part.ts'))
t.jobs = 2
t.setTimeout(fileTimeoutMs)

const idOf = (node: Program): string => node.logged('id')[0]?.[0] ?? ''

/**
 * Returns the numbers of the events between `node` and `other` that `node` logged as `word`, such as `heard` or
 * `accepted`.
 */
function events(node: Program, word: string, other: Program): number[] {
  const id = idOf(other)
  return node.logged(word).flatMap(([peer, n]) => (peer === id ? [Number(n)] : []))
}

/** Starts a node that connects to the others, and waits until they all know it and its first job has ended. */
async function start(port: number, others: ReadonlyMap<number, Program>, folder = present): Promise<Program> {
  const node = run(folder, ...[port, ...others.keys()].slice(0, 2).map(String))
  await node.logs('end 1 ')
  for (const other of others.values()) {
    await Promise.all([other.logs(`peer ${idOf(node)}`), node.logs(`peer ${idOf(other)}`)])
  }
  return node
}

const seed = Number(process.env['SEED'] ?? 1)
void t.test(`every event and job arrives or is reported as lost despite node failures (seed ${seed})`, async (t) => {
  const random = seededRandom(seed)
  const firstPort = await freePorts(3)
  const live = new Map<number, Program>()
  const all: Program[] = []
  const add = async (port: number): Promise<void> => {
    const node = await start(port, live)
    const [, , missing, data = ''] = node.logged('end')[0] ?? []
    const answers = data.split(',').length
    t.ok(answers === live.size + 1 || Number(missing) > 0, `the first job: ${answers} responses, ${missing} missing`)
    live.set(port, node)
    all.push(node)
  }
  for (let i = 0; i < 3; i++) await add(firstPort + i)

  const killed = new Set<Program>()
  let plan: NodeJS.Signals[] = []
  for (let round = 0; round < Number(process.env['ROUNDS'] ?? 4); round++) {
    if (plan.length === 0) plan = shuffle(random, ['SIGTERM', 'SIGKILL'])
    const signal = plan.pop()!
    const [port, busyPort] = shuffle(random, [...live.keys()]) as [number, number]
    const [victim, busy] = [live.get(port)!, live.get(random.unit() < 0.5 ? busyPort : port)!]
    for (const node of live.values()) node.order('emit', 100 + random.below(200), random.below(30_000))
    await sleep(random.below(30))
    busy.child.kill('SIGSTOP')
    await sleep(random.below(100))
    victim.child.kill(signal)
    if (signal === 'SIGKILL') killed.add(victim)
    live.delete(port)
    for (const node of live.values()) node.order('emit', 100, random.below(30_000))
    await sleep(random.below(200))
    busy.child.kill('SIGCONT')
    await victim.ended
    await add(port)
  }
  for (const node of live.values()) node.child.kill('SIGTERM')
  await Promise.all(all.map(({ ended }) => ended))

  for (const [i, sender] of all.entries()) {
    for (const [j, receiver] of all.entries()) {
      const accepted = events(sender, 'accepted', receiver)
      if (accepted.length === 0) continue
      const heard = events(receiver, 'heard', sender)
      const known = new Set([...heard, ...events(sender, 'undelivered', receiver)])
      // A killed sender can't report the events that it hadn't sent yet.
      const last = killed.has(sender) ? Math.max(-1, ...known) : Infinity
      const what = `node ${i} to ${j}: ${heard.length} of ${accepted.length} heard`
      t.strictSame(
        accepted.filter((n) => n <= last && !known.has(n)),
        [],
        what,
      )
      t.strictSame(
        heard,
        accepted.filter((n) => heard.includes(n)),
        'once, in order, and meant for this process',
      )
    }
    const ends = sender.logged('end')
    if (!killed.has(sender)) t.equal(ends.length, sender.logged('job').length, `node ${i}: each job finishes`)
    const wrong = ends.filter(([n, nodes, missing, list = '']) => {
      const data = list === '' ? [] : list.split(',')
      return data.some((each) => each !== n) || data.length + Number(missing) < Number(nodes)
    })
    t.strictSame(wrong, [], `node ${i}: each node responds to a job with its parameter, or is missing`)
    t.equal(sender.stderr, '')
  }
})

void t.test(`exchanges events with ${previousRelease.version}, and delivers its last events on close()`, async (t) => {
  const port = await freePorts(2)
  const old = await start(port, new Map(), await releasedPackage())
  const own = await start(port + 1, new Map([[port, old]]))
  old.order('emit', 20, 100_000)
  await own.logs('heard ', 20)
  own.child.kill('SIGTERM')
  await own.ended
  await old.logs('heard ', 50)
  t.strictSame(events(old, 'heard', own), events(own, 'accepted', old))
  t.strictSame(own.logged('undelivered'), [])
})
