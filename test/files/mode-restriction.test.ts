import { chmodSync, mkdirSync, renameSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import type { SharedFile } from '../../lib/files/record.js'
import { isWindows } from '../fixtures/platform.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

const options = { skip: isWindows }
const modeOf = (folder: string, name = 'key') => statSync(join(folder, name)).mode & 0o777
const has = (folder: string, text: string, name = 'key') => until(async () => (await filesOf(folder))[name] === text)
process.umask(0o022)

/** Syncs a directory with mode 700 to an existing one with mode 755. */
async function fixture(t: Test, From: typeof FileInput | typeof FileSync, To: typeof FileOutput | typeof FileSync) {
  const [from, to, peers] = [await emptyFolder(t), await emptyFolder(t), new Peers()]
  chmodSync(to, 0o755)
  mkdirSync(join(from, 'sub'))
  writeFileSync(join(from, 'key'), '1')
  writeFileSync(join(from, 'sub/run'), '1', { mode: 0o755 })
  const [a, b, published] = [peers.add('a'), peers.add('b'), [] as SharedFile[]]
  a.on('set', (_, key: string, record: SharedFile) => key === 'file:key' && published.push(record))
  const sender = await new From(a.peer, from, { settleMS: 5 }).ready()
  const start = () => (To === FileSync ? new FileSync(b.peer, to, { settleMS: 5 }) : new To(b.peer, to)).ready()
  let receiver = await start()
  const close = async () => void (await Promise.all([sender.close(), receiver.close()]))
  const restart = async () => {
    await receiver.close()
    receiver = await start()
  }
  await has(to, '1')
  await has(to, '1', 'sub/run')
  return { from, to, published, restart, [Symbol.asyncDispose]: close }
}

for (const [From, To] of [
  [FileInput, FileOutput],
  [FileSync, FileSync],
] as const) {
  t.test(`${To.name} restricts its copies for as long as the sender's directory is private`, options, async (t) => {
    await using pair = await fixture(t, From, To)
    const { from, to } = pair
    t.strictSame([modeOf(to, ''), modeOf(to), modeOf(to, 'sub/run')], [0o755, 0o600, 0o700])
    await pair.restart()
    writeFileSync(join(from, 'key'), '2')
    await has(to, '2')
    t.equal(modeOf(to), 0o600)
    for (const [dir, file, program] of [
      [0o750, 0o640, 0o750],
      [0o755, 0o644, 0o755],
      [0o700, 0o600, 0o700],
    ] as const) {
      chmodSync(from, dir)
      await until(() => modeOf(to) === file && modeOf(to, 'sub/run') === program)
    }
    t.strictSame([modeOf(from), modeOf(from, 'sub/run')], [0o644, 0o755])
  })

  t.test(`${To.name} applies the umask when it lifts a restriction`, options, async (t) => {
    process.umask(0o027)
    t.teardown(() => void process.umask(0o022))
    const [to, peers] = [await emptyFolder(t), new Peers()]
    chmodSync(to, 0o755)
    const a = peers.add('a')
    a.set('file:key', { data: '1', time: 1, folders: [0o700] })
    await using _receiver = await new To(peers.add('b').peer, to).ready()
    t.equal(modeOf(to), 0o600)
    a.set('file:key', { data: '2', time: 2, folders: [0o755] })
    await has(to, '2')
    t.equal(modeOf(to), 0o640)
  })
}

t.test("a restricted mode isn't published after an edit, a restart or a directory's chmod", options, async (t) => {
  await using pair = await fixture(t, FileSync, FileSync)
  const { from, to, published } = pair
  writeFileSync(join(to, 'key'), '2')
  await has(from, '2')
  await pair.restart()
  writeFileSync(join(to, 'key'), '3')
  await has(from, '3')
  chmodSync(join(to, 'sub'), 0o700)
  await until(() => modeOf(from, 'sub') === 0o700)
  t.strictSame([modeOf(from), modeOf(from, 'sub/run'), modeOf(to)], [0o644, 0o755, 0o600])
  t.strictSame(new Set(published.map(({ mode }) => mode)), new Set([undefined]))
  t.equal(new Set(published.map(({ time }) => time)).size, 2, 'only the edits are new versions')
})

t.test("a mode that the user gives a restricted copy is synced, and isn't lifted", options, async (t) => {
  await using pair = await fixture(t, FileSync, FileSync)
  const { from, to } = pair
  chmodSync(join(to, 'key'), 0o400)
  await until(() => modeOf(from) === 0o400)
  chmodSync(from, 0o755)
  await until(() => modeOf(to, 'sub/run') === 0o755)
  t.equal(modeOf(to), 0o400)
})

/** Returns a directory with the given mode, and functions to start and stop its sync. */
async function member(t: Test, peers: Peers, name: string, mode: number) {
  const [dir, { peer }] = [await emptyFolder(t), peers.add(name)]
  chmodSync(dir, mode)
  let [sync, stateDirectory]: [FileSync | undefined, string] = [undefined, await emptyFolder(t)]
  const stop = async () => sync?.close()
  return {
    dir,
    peer,
    published: () => Buffer.from(peer.get<SharedFile>('file:key')?.data ?? []).toString(),
    write: (text: string) => writeFileSync(join(dir, 'key'), text),
    start: async () => void (sync = await new FileSync(peer, dir, { settleMS: 5, stateDirectory }).ready()),
    stop,
    loseJournal: async () => void (stateDirectory = await emptyFolder(t)),
    [Symbol.asyncDispose]: stop,
  }
}

/** Syncs a file from a directory with the given mode to one with mode 755. */
async function members(t: Test, mode: number) {
  const peers = new Peers()
  const [a, b] = [await member(t, peers, 'a', mode), await member(t, peers, 'b', 0o755)]
  a.write('1')
  await a.start()
  await b.start()
  await has(b.dir, '1')
  return { a, b, peers, [Symbol.asyncDispose]: async () => void (await Promise.all([a.stop(), b.stop()])) }
}

type Members = Awaited<ReturnType<typeof members>>

t.test("a mirror's mode restricts other copies reversibly, but never the original", options, async (t) => {
  await using all = await members(t, 0o755)
  const { a, b } = all
  await using c = await member(t, all.peers, 'c', 0o755)
  await c.start()
  await has(c.dir, '1')
  chmodSync(b.dir, 0o700)
  await until(() => modeOf(c.dir) === 0o600)
  await a.stop()
  await a.start()
  t.equal(modeOf(a.dir), 0o644)
  chmodSync(b.dir, 0o755)
  await until(() => modeOf(c.dir) === 0o644)
})

t.test("a mirror's mode can't lift a restriction that another peer asked for", options, async (t) => {
  await using all = await members(t, 0o700)
  const { a, b } = all
  for (const mode of [0o750, 0o700, 0o755]) {
    await b.stop()
    chmodSync(b.dir, mode)
    await b.start()
  }
  b.write('2')
  await has(a.dir, '2')
  await using c = await member(t, all.peers, 'c', 0o755)
  await c.start()
  await has(c.dir, '2')
  t.equal(modeOf(c.dir), 0o600)
})

t.test('a root that was made private while its peer was down restricts the copies', options, async (t) => {
  await using all = await members(t, 0o755)
  const { a, b } = all
  await a.stop()
  chmodSync(a.dir, 0o700)
  await a.start()
  await until(() => modeOf(b.dir) === 0o600)
})

t.test('contents written in a private root are restricted, whoever created the file', options, async (t) => {
  await using all = await members(t, 0o755)
  await using c = await member(t, all.peers, 'c', 0o700)
  await c.start()
  await has(c.dir, '1')
  c.write('secret')
  await has(all.a.dir, 'secret')
  t.equal(modeOf(all.a.dir), 0o600)
})

/** Each scenario opens the private root at some point. It resolves to the file's name if it has changed. */
const scenarios: Record<string, (all: Members, open: () => void) => Promise<string | void>> = {
  async 'the sender is down'({ a }, open) {
    await a.stop()
    open()
    await a.start()
  },
  async 'the sender is down and the copy is edited'({ a, b }, open) {
    await a.stop()
    open()
    b.write('2')
    await until(() => b.published() === '2')
    await a.start()
    await has(a.dir, '2')
  },
  async 'the receiver is down and its copy is edited'({ a, b }, open) {
    await b.stop()
    b.write('2')
    open()
    await until(() => (a.peer.get('file:key') as SharedFile).folders?.[0] === 0o755)
    await b.start()
    await has(a.dir, '2')
  },
  async 'the receiver has lost its journal'({ b }, open) {
    await b.stop()
    await b.loseJournal()
    await b.start()
    open()
  },
  async 'the receiver has lost its journal and missed an edit'({ a, b }, open) {
    await b.stop()
    await b.loseJournal()
    a.write('2')
    await until(() => a.published() === '2')
    await b.start()
    await has(b.dir, '2')
    open()
  },
  async 'the receiver is down and loses its journal'({ a, b }, open) {
    await b.stop()
    await b.loseJournal()
    open()
    await until(() => (a.peer.get('file:key') as SharedFile).folders?.[0] === 0o755)
    await b.start()
  },
  async 'the copy has been renamed'({ a, b }, open) {
    renameSync(join(b.dir, 'key'), join(b.dir, 'new'))
    await has(a.dir, '1', 'new')
    if ((b.peer.get('file:new') as SharedFile).folders?.[0] !== 0o700) throw new Error('the new name is public')
    open()
    return 'new'
  },
}

for (const [when, run] of Object.entries(scenarios)) {
  t.test(`opening the sender's root lifts the restriction if ${when}`, options, async (t) => {
    await using all = await members(t, 0o700)
    const { a, b } = all
    const name = (await run(all, () => chmodSync(a.dir, 0o755))) ?? 'key'
    await until(() => modeOf(b.dir, name) === 0o644)
    t.equal(modeOf(a.dir, name), 0o644)
  })
}

t.test('a new private file with the contents of a restricted copy keeps its mode', options, async (t) => {
  await using all = await members(t, 0o700)
  const { a, b } = all
  writeFileSync(join(b.dir, 'own'), '1', { mode: 0o600 })
  await has(a.dir, '1', 'own')
  t.equal(modeOf(a.dir, 'own'), 0o600)
})

t.test("making a restricted copy executable doesn't publish the restriction", options, async (t) => {
  await using all = await members(t, 0o700)
  chmodSync(join(all.b.dir, 'key'), 0o700)
  await until(() => modeOf(all.a.dir) !== 0o644)
  t.equal(modeOf(all.a.dir), 0o755)
})

t.test('making a restricted copy readable opens the other copies', options, async (t) => {
  await using all = await members(t, 0o700)
  await using c = await member(t, all.peers, 'c', 0o755)
  await c.start()
  await has(c.dir, '1')
  chmodSync(join(all.b.dir, 'key'), 0o644)
  await until(() => modeOf(c.dir) === 0o644)
})

t.test("FileOutput lifts a restriction after losing its journal, but keeps the user's own mode", options, async (t) => {
  const [to, peers] = [await emptyFolder(t), new Peers()]
  chmodSync(to, 0o755)
  writeFileSync(join(to, 'own'), '', { mode: 0o600 })
  const [a, { peer }] = [peers.add('a'), peers.add('b')]
  const start = async () => new FileOutput(peer, to, { stateDirectory: await emptyFolder(t) }).ready()
  a.set('file:key', { data: '1', time: 1_000, folders: [0o700] })
  await (await start()).close()
  a.set('file:own', { data: '1', time: 1_000, folders: [0o700] })
  await using _output = await start()
  for (const name of ['key', 'own']) {
    a.set(`file:${name}`, { data: '2', time: 2_000, folders: [0o755] })
    await has(to, '2', name)
  }
  t.strictSame([modeOf(to), modeOf(to, 'own')], [0o644, 0o600])
})
