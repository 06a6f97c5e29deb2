/**
 * Stops, kills and restarts peers and apps at random, under load and during deploys. The apps log which task ran in
 * which process. Set `APPS_SEED` and `APPS_STEPS` to vary the run. A seed reproduces the sequence of faults, but not
 * their timing.
 */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { seededRandom, shuffle } from '../../lib/common/pure/random.js'
import { Telepathine } from '../../lib/index.js'
import { type CallError, Dispatcher, openQueue } from '../../lib/work/index.js'
import { tempFolder } from '../apps/fixtures/archive.js'
import { writeFiles } from '../apps/fixtures/hosts.js'
import { deployKeys } from '../apps/fixtures/keys.js'
import { isAlive } from '../cli/fixtures/demo.js'
import { waitTimeoutMs } from '../fixtures/limits.js'
import { buildCurrentPackage } from '../fixtures/release.js'
import { childEnv, freePorts, Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

const seed = Number(process.env['APPS_SEED'] ?? 1)
const steps = Number(process.env['APPS_STEPS'] ?? 11)
const service = 'apps/zoo/w'
const chunkCount = 4

t.setTimeout(120_000 + steps * 30_000)

const folder = await tempFolder(t)
const logFile = join(folder, 'log')

/**
 * Returns the source of an app that responds from a timer, from a shared worker thread or with a stream. If the tag
 * starts with "broken", the app throws on startup.
 */
const program = (tag: string): string => `
const { Worker } = require('worker_threads')
const tag = '${tag}'
const log = (what, id) => require('fs').appendFileSync(${JSON.stringify(logFile)},
  JSON.stringify({ what, id, tag, pid: process.pid, peer: process.ppid }) + '\\n')
log('start')
if (tag.startsWith('broken')) throw new Error('no database')
const code = \`const port = require('worker_threads').parentPort
  port.on('message', ({ id, ms }) => setTimeout(() => port.postMessage(id), ms))\`
const replies = new Map()
let thread
process.on('message', ({ id, way, ms }) => {
  log('begin', id)
  if (way === 'throws') throw new Error('poison')
  const reply = process.send.forTask()
  if (way === 'thread') {
    replies.set(id, reply)
    thread ??= new Worker(code, { eval: true }).on('message', (done) => replies.get(done)({ id: done, tag }))
    return thread.postMessage({ id, ms })
  }
  let left = way === 'stream' ? ${chunkCount} : 1
  const timer = setInterval(() => {
    reply({ id, tag, left })
    if (--left > 0) return
    clearInterval(timer)
    reply.end()
  }, way === 'stream' ? ms / ${chunkCount} : ms)
})`

interface Entry {
  what: 'start' | 'begin'
  id?: number
  tag: string
  pid: number
  peer: number
}
interface Answer {
  id: number
  tag: string
  left?: number
}
interface Task {
  id: number
  kind: 'call' | 'stream' | 'job'
  answers: Answer[]
  error?: CallError
}

const entries = (): Entry[] => {
  return readFileSync(logFile, 'utf8')
    .split('\n')
    .slice(0, -1)
    .map((line) => JSON.parse(line) as Entry)
}

t.test(`despite random faults, every task gets the right response or is reported as lost (seed ${seed})`, async (t) => {
  const random = seededRandom(seed)
  const main = join(await buildCurrentPackage(t), 'dist/lib/cli/main.js')
  const keys = deployKeys()
  await writeFiles(folder, { 'public.pem': keys.publicKey, 'private.pem': keys.privateKey, log: '' })
  const queueURL = `file:${join(folder, 'queue')}`
  const queue = await openQueue(queueURL)
  const caller = await new Telepathine(0, [], { preset: 'local' }).start().ready()
  const work = new Dispatcher(caller, { queue })
  t.teardown(async () => {
    await work.stop({ grace: 0 })
    await queue.close()
    await caller.stop()
  })

  const serves = (port: number): boolean => work.workers(service).some(({ peer }) => peer === `127.0.0.1:${port}`)
  async function startPeer(port: number): Promise<{ port: number; script: Script }> {
    const options = [
      '--preset',
      'local',
      '--data',
      join(folder, 'data'),
      '--apps',
      join(folder, 'none'),
      '--deploy-key',
      join(folder, 'public.pem'),
      '--queue',
      queueURL,
    ]
    const script = new Script(t, main, ['peer', `:${port}`, caller.name, ...options], {}, [], [])
    if (!(await script.prints((lines) => lines.length > 0))) throw new Error(script.stderr)
    return { port, script }
  }
  const peers = await Promise.all([0, 1, 2].map(async () => startPeer(await freePorts(1))))
  const anyPeer = () => peers[random.below(peers.length)] as (typeof peers)[number]
  const appsOf = ({ script }: (typeof peers)[number]): number[] => {
    return entries()
      .filter(({ what, peer, pid }) => what === 'start' && peer === script.child.pid && isAlive(pid))
      .map(({ pid }) => pid)
  }

  /** The tags of the deploys that succeeded, in order. */
  const good: string[] = []
  /** The tag of the version that a rollback would restore. */
  let previous: string | undefined
  function command(name: string, ...more: string[]): Promise<{ isDone: boolean; text: string }> {
    const args = [main, name, `:${anyPeer().port}`, service, ...more]
    return new Promise((done) =>
      execFile(process.execPath, args, { cwd: folder, env: childEnv() }, (error, out, err) => {
        done({ isDone: error === null, text: out + err })
      }),
    )
  }
  async function deploy(tag: string, ...more: string[]): Promise<void> {
    await writeFiles(folder, { 'apps/zoo/w.js': program(tag) })
    const { isDone, text } = await command('start', '--sign', 'private.pem', '--no-trial', ...more)
    t.equal(isDone, !tag.startsWith('broken'), `deploy of ${tag}: ${text.trim().split('\n').at(-1)}`)
    previous = good.at(-1)
    if (isDone) good.push(tag)
  }
  /** Waits until every peer responds with the last successfully deployed version. */
  async function healed(): Promise<void> {
    const runs = async (port: number): Promise<boolean> => {
      if (!serves(port)) return false
      const options = { target: `127.0.0.1:${port}`, timeout: 5_000 }
      const answer = await work.request<Answer>(service, { id: -1, ms: 0 }, options).catch(() => undefined)
      return answer?.tag === good.at(-1)
    }
    for (const { port } of peers) await until(() => runs(port))
  }

  /** PIDs of the peers and apps that the test has killed. */
  const killed = new Set<number>()
  async function replace(signal: 'SIGTERM' | 'SIGKILL', isNew: boolean): Promise<void> {
    const peer = anyPeer()
    if (signal === 'SIGKILL') killed.add(peer.script.child.pid as number)
    peer.script.child.kill(signal)
    t.equal(await peer.script.ended, signal === 'SIGTERM' ? 0 : null, `${signal}: ${peer.script.stderr}`)
    peers[peers.indexOf(peer)] = await startPeer(isNew ? await freePorts(1) : peer.port)
  }
  const faults: Record<string, (step: number) => Promise<unknown>> = {
    'restart a peer': () => replace('SIGTERM', false),
    'kill a peer': () => replace('SIGKILL', false),
    'replace a peer': () => replace('SIGTERM', true),
    'kill a peer for good': () => replace('SIGKILL', true),
    'kill an app': async () => {
      for (const pid of appsOf(anyPeer())) if (killed.add(pid) && isAlive(pid)) process.kill(pid, 'SIGKILL')
    },
    'crash an app': () => work.request(service, { id: -2, way: 'throws' }).catch(() => undefined),
    deploy: (step) => deploy(`good ${step}`),
    'deploy a broken version': (step) => deploy(`broken ${step}`),
    'deploy two broken versions': async (step) => {
      for (const n of [1, 2]) await deploy(`broken ${step}.${n}`)
    },
    'roll back': async () => (previous === undefined ? undefined : deploy(previous, '--rollback')),
    'stop and start': async () => {
      t.match(await command('stop'), { isDone: true })
      await command('start')
    },
  }

  await deploy('good')
  await healed()
  const tasks: Task[] = []
  let isLoaded = true
  async function perform(task: Task, input: object): Promise<void> {
    const options = { timeout: waitTimeoutMs }
    if (task.kind === 'call') task.answers.push(await work.request<Answer>(service, input, options))
    else if (task.kind === 'job') task.answers.push(await work.outcome<Answer>(await work.enqueue(service, input)))
    else for await (const chunk of work.stream<Answer>(service, input, options)) task.answers.push(chunk)
  }
  const load = Array.from({ length: 12 }, async (_, lane) => {
    const dice = random.fork(`lane ${lane}`)
    const kind = (['call', 'call', 'stream', 'job'] as const)[lane % 4] ?? 'call'
    for (;;) {
      if (!isLoaded) return
      const task: Task = { id: tasks.length, kind, answers: [] }
      tasks.push(task)
      const way = kind === 'stream' ? kind : ['timer', 'thread'][dice.below(2)]
      await perform(task, { id: task.id, way, ms: dice.below(200) }).catch((error: CallError) => {
        task.error = error
        return sleep(50)
      })
    }
  })
  try {
    for (let step = 0, round: string[] = []; step < steps; step++) {
      if (round.length === 0) round = shuffle(random, Object.keys(faults))
      const name = round.pop() ?? ''
      t.comment(`step ${step}: ${name}`)
      await faults[name]?.(step)
      await healed()
    }
  } catch (error) {
    for (const { port, script } of peers) t.comment(`${port}:\n${script.stdout}${script.stderr}`)
    throw error
  } finally {
    isLoaded = false
  }
  await Promise.all(load)
  for (const { script } of peers) script.child.kill('SIGTERM')
  t.strictSame(await Promise.all(peers.map(({ script }) => script.ended)), [0, 0, 0])

  const log = entries()
  const crashed = new Set(log.filter(({ id }) => id === -2).map(({ pid }) => pid))
  const runsOf = new Map<number | undefined, Entry[]>()
  for (const entry of log) runsOf.set(entry.id, [...(runsOf.get(entry.id) ?? []), entry])
  const isHit = ({ pid, peer }: Entry): boolean => killed.has(pid) || killed.has(peer) || crashed.has(pid)
  const faultOf = ({ id, kind, answers, error }: Task): string | undefined => {
    const runs = runsOf.get(id) ?? []
    if (answers.some((answer) => answer.id !== id)) return 'has the answer of another task'
    if (answers.some(({ tag }) => !runs.some((run) => run.tag === tag))) return 'has an answer without a run'
    if (runs.filter((run) => !isHit(run)).length > 1 || (kind !== 'job' && runs.length > 1)) return 'ran twice'
    if (kind === 'stream' && answers.some(({ left }, n) => left !== chunkCount - n)) return 'has a gap'
    if (!error) return answers.length === (kind === 'stream' ? chunkCount : 1) ? undefined : 'is incomplete'
    if (kind === 'job' || error.code === 'ERR_TIMEOUT') return 'was lost'
    if (runs.length > 0 && !error.maybeExecuted) return 'ran, against its error'
    return runs.every(isHit) ? undefined : 'was lost without a kill'
  }
  const found = tasks.flatMap((task) => {
    const fault = faultOf(task)
    return fault === undefined ? [] : [`${task.kind} ${task.id} ${fault}: ${task.error?.message}`]
  })
  t.strictSame(found, [])
  const failed = tasks.filter(({ error }) => error)
  t.ok(tasks.length - failed.length > steps, `${tasks.length} tasks, ${failed.length} with an error`)
  await t.resolves(
    until(() => !log.some(({ pid }) => isAlive(pid))),
    'no app outlives its peer',
  )
})
