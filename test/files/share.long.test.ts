// Runs real processes that send, receive and sync files while the files change and the processes are stopped, killed
// and restarted.
//
// ```sh
// node --import tsx test/files/share.long.test.ts [seed] [rounds]
// ```
//
// A seed reproduces the changes and faults, but not their timing.
import { appendFileSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { mkdir, mkdtemp, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { randomChance, pick, seededRandom } from '../../lib/common/pure/random.js'
import { Telepathine } from '../../lib/index.js'
import { bundle } from '../fixtures/bundle.js'
import { freePorts, Script, projectRoot } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'

const [seed = 1, rounds = 10] = process.argv.slice(2).map(Number)
const timeout = 120_000 + rounds * 10_000
t.setTimeout(timeout)

interface Member {
  readonly role: 'input' | 'output' | 'sync'
  readonly folder: string
  /** The file names that the test changes in this directory. No other member uses them. */
  readonly names: readonly string[]
  port: number
  script?: Script | undefined
}

/** The changes that the test has made to a file. */
interface History {
  readonly texts: string[]
  state: 'written' | 'deleted' | 'too large'
  deletions: number
}

t.test(`every write and deletion is replicated or reported, with seed ${seed}`, { timeout }, async (t) => {
  const random = seededRandom(seed)
  const hub = await new Telepathine(0).start().ready()
  t.teardown(() => hub.stop())
  const cache = join(projectRoot, 'node_modules/.cache/telepathine')
  await mkdir(cache, { recursive: true })
  const built = await mkdtemp(join(cache, 'files-'))
  t.teardown(() => rm(built, { recursive: true }))
  const program = await bundle(join(import.meta.dirname, 'fixtures/member.ts'), join(built, 'member.mjs'))
  const home = await emptyFolder(t)
  const log = join(home, 'log')
  writeFileSync(log, '')

  const members: Member[] = []
  for (const [i, role] of (['input', 'input', 'output', 'output', 'sync', 'sync', 'sync'] as const).entries()) {
    const names = role === 'output' ? [] : ['a', 'b', 'c', 'sub/d', 'sub/e', 'sub/deep/f'].map((name) => `${name}${i}`)
    members.push({ role, folder: join(home, `${role}${i}`), names, port: await freePorts(1) })
    mkdirSync(join(home, `${role}${i}`))
    if (role === 'output') writeFileSync(join(home, `${role}${i}`, 'mine'), 'of the user')
  }
  const histories = new Map<string, History>()
  const crashes: string[] = []

  function start(member: Member): Script {
    const { role, folder, port } = member
    return (member.script ??= new Script(t, program, [role, folder, String(port), hub.name, log], {}, [], []))
  }

  async function end(member: Member, signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    const { script } = member
    member.script = undefined
    script?.child.kill(signal)
    if (script && (await script.ended)) crashes.push(script.stderr)
  }

  function change({ role, folder, names }: Member): void {
    const name = pick(random, names)
    if (name === undefined) return
    const history = histories.get(name) ?? { texts: [], state: 'deleted', deletions: 0 }
    histories.set(name, history)
    const dice = random.below(10)
    if (dice < 3) {
      rmSync(join(folder, name), { force: true })
      history.deletions++
      history.state = 'deleted'
      return
    }
    history.state = dice === 3 && role === 'input' ? 'too large' : 'written'
    const text = history.state === 'written' ? `${name} ${history.texts.length}` : 'x'.repeat(2_000)
    history.texts.push(text)
    appendFileSync(log, `${JSON.stringify([folder, 'changed', name])}\n`)
    writeFileSync(join(home, 'draft'), text)
    // Retries because a `FileSync` peer can remove an empty directory at any moment.
    for (let isDone = false; !isDone;) {
      try {
        mkdirSync(dirname(join(folder, name)), { recursive: true })
        renameSync(join(home, 'draft'), join(folder, name))
        isDone = true
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
      }
    }
  }

  async function changeSome(count: number): Promise<void> {
    for (let i = 0; i < count; i++) {
      change(pick(random, members) as Member)
      await sleep(random.below(20))
    }
  }

  const isReady = (member: Member) => start(member).prints((lines) => lines.includes('ready'))
  await Promise.all(members.map(isReady))
  await changeSome(30)
  for (let round = 0; round < rounds; round++) {
    const member = pick(random, members) as Member
    const [signal, moves, returns] = [pick(random, ['SIGTERM', 'SIGKILL'] as const), random.below(2), random.below(3)]
    change(member)
    await end(member, signal ?? 'SIGKILL')
    if (moves === 1) member.port = await freePorts(1)
    await changeSome(8)
    const waits = randomChance(random, 0.7)
    if (returns > 0) await Promise.all([waits ? isReady(member) : start(member), changeSome(8)])
    if (randomChance(random, 0.2)) for (const each of members) start(each)
  }
  await Promise.all(members.map(isReady))

  const entries = () =>
    readFileSync(log, 'utf8')
      .split('\n')
      .slice(0, -1)
      .map((line) => JSON.parse(line) as string[])

  /** Whether a member has reported the error `code` for the file `name` since the test last wrote that file. */
  function isReported({ folder }: Member, name: string, code: string): boolean {
    const own = entries().filter(([from]) => from === folder)
    const since = own.slice(own.findLastIndex(([, what, about]) => what === 'changed' && about === name))
    return since.some(([, what, message]) => what === code && message?.includes(name))
  }

  async function faults(): Promise<string[]> {
    const found: string[] = []
    const synced: Record<string, string>[] = []
    for (const { role, folder } of members.filter(({ role }) => role !== 'input')) {
      const { mine, ...files } = await filesOf(folder)
      if (role === 'sync') synced.push(files)
      else if (mine !== 'of the user') found.push(`${folder} has lost the file of the user`)
      for (const owner of members.filter((owner) => owner.role === (role === 'sync' ? 'sync' : 'input'))) {
        for (const name of owner.names) {
          const { texts = [], state = 'deleted' } = histories.get(name) ?? {}
          const text = files[name]
          if (state !== 'too large' && text === (state === 'written' ? texts.at(-1) : undefined)) continue
          const code = state === 'too large' ? 'ERR_TOO_LARGE' : state === 'deleted' && role === 'sync' && 'ERR_STOPPED'
          if (code && isReported(owner, name, code) && (text === undefined || texts.includes(text))) continue
          found.push(`${folder}: ${name} is ${state} after ${texts.length} writes, got ${text}`)
        }
      }
    }
    return synced.every((files) => isDeepStrictEqual(files, synced[0]))
      ? found
      : [...found, 'the synced folders differ']
  }

  let left: string[] = []
  await until(async () => (left = await faults()).length === 0 || sleep(100, false)).catch(() => undefined)
  t.strictSame(left, [], 'all directories match the log')
  await Promise.all(members.map((member) => end(member, 'SIGKILL')))
  t.strictSame(crashes, [], 'no process failed')

  const removals = new Map<string, number>()
  for (const [folder, what, name] of entries()) {
    const key = `${folder} ${name}`
    if (what === 'removed' && folder?.includes('output')) removals.set(key, (removals.get(key) ?? 0) + 1)
  }
  const tooMany = [...removals].filter(([key, n]) => n > (histories.get(key.split(' ').at(-1) ?? '')?.deletions ?? 0))
  t.strictSame(tooMany, [], 'no copy was removed without a deletion')
  t.ok(removals.size > 0, 'and some were removed')
})
