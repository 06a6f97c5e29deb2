import { writeFileSync } from 'node:fs'
import { chmod, mkdir, mkdtemp, readdir, readFile, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Agent, type FileReader } from '../../lib/nanite/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { until } from '../fixtures/until.js'
import { isWindows } from '../fixtures/platform.js'
import { World } from '../fixtures/world.js'

async function folder(t: Test): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), 'telepathine-nanite-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  return path
}

/** Starts connected peers on real sockets, because file operations don't run in virtual time. */
async function peers(t: Test, count: number): Promise<Telepathine[]> {
  const all: Telepathine[] = []
  for (let i = 0; i < count; i++) {
    const peer = await new Telepathine(
      0,
      all.slice(0, 1).map(({ name }) => name),
    )
      .start()
      .ready()
    t.teardown(() => peer.stop())
    all.push(peer)
  }
  return all
}

async function subscribed(peer: Telepathine, domain: string, count: number): Promise<void> {
  const work = new Dispatcher(peer)
  await work.waitFor(`nanite files ${domain}`, { count })
  await work.stop()
}

t.test('a broadcast file arrives unchanged at every agent that subscribed to its domain', async (t) => {
  const [a, b, c] = (await peers(t, 3)) as [Telepathine, Telepathine, Telepathine]
  const [from, to] = [await folder(t), await folder(t)]
  const bytes = Buffer.from(Array.from({ length: 300_000 }, (_, i) => i % 251))
  await writeFile(join(from, 'large.bin'), bytes)
  await writeFile(join(from, 'empty'), '')
  const sender = new Agent(a, { file_root: from })
  const writer = new Agent(b, { file_root: to })
  const reader = new Agent(c)
  const read: unknown[] = []
  writer.subscribe_to_files('backups', true)
  reader.subscribe_to_files('backups', false, (data, destination, meta) => {
    read.push([data.equals(bytes), destination, meta])
  })
  reader.subscribeToFiles('global', false, (data, destination) => void read.push([data.length, destination]))
  await subscribed(a, 'backups', 2)
  await subscribed(a, 'global', 1)
  const sent = await sender.broadcast_file('large.bin', { domain: 'backups', destination: 'a/b.bin', meta: { n: 1 } })
  t.equal(sent.bytes, bytes.length)
  t.strictSame([...sent.delivered].sort(), [b.name, c.name].sort())
  t.strictSame(sent.missing, [])
  t.ok(bytes.equals(await readFile(join(to, 'a', 'b.bin'))))
  t.strictSame(await sender.broadcastFile(join(from, 'empty')), { bytes: 0, delivered: [c.name], missing: [] })
  t.strictSame(read, [
    [true, 'a/b.bin', { n: 1 }],
    [0, 'empty'],
  ])
  t.strictSame(await sender.broadcast_file('empty', { domain: 'nobody' }), { bytes: 0, delivered: [], missing: [] })
})

t.test('a subscriber rejects a file with an invalid size or a destination outside file_root', async (t) => {
  const [a, b] = (await peers(t, 2)) as [Telepathine, Telepathine]
  const [to, outside] = [await folder(t), await folder(t)]
  await symlink(outside, join(to, 'link'))
  const writer = new Agent(b, { file_root: to })
  const read: unknown[] = []
  writer.subscribe_to_files('global', true, (_, destination) => void read.push(destination))
  // Simulates a sender that does no validation.
  const work = new Dispatcher(a)
  work.serve('nanite file', async function* () {
    yield Buffer.from('evil')
  })
  await work.waitFor('nanite files global')
  const offer = (destination: unknown, bytes: unknown = 4): Promise<unknown> =>
    work.request('nanite files global', { id: 'x', bytes, destination })
  for (const destination of [
    '../evil',
    'a/../../evil',
    '/tmp/evil',
    `${outside}/evil`,
    'link/evil',
    'C:\\evil',
    '..\\evil',
    '',
    '.',
    'a\0b',
    5,
  ]) {
    await t.rejects(offer(destination), JSON.stringify(destination))
  }
  for (const bytes of [-1, 1.5, '4', null, 2 ** 40, 3, 5]) await t.rejects(offer('size', bytes), String(bytes))
  await t.rejects(work.request('nanite files global', 'no offer'))
  t.strictSame(await readdir(outside), [])
  t.strictSame(await readdir(to), ['link'])
  t.strictSame(read, [])
  t.equal(await offer('fine'), 4)
  t.strictSame(read, ['fine'])
  await work.stop()
})

t.test('broadcast_file() and subscribe_to_files() reject invalid arguments', async (t) => {
  const [a, b] = (await peers(t, 2)) as [Telepathine, Telepathine]
  const from = await folder(t)
  await writeFile(join(from, 'file'), '12345')
  const sender = new Agent(a, { file_root: from })
  const reader = new Agent(b, { max_file_bytes: 4 })
  await t.rejects(sender.broadcast_file('none'), { code: 'ENOENT' })
  await t.rejects(sender.broadcast_file('.', { destination: 'x' }), { code: /EISDIR|ERR_OPTION/ })
  await t.rejects(sender.broadcast_file('file', { destination: '../up' }), { code: 'ERR_KEY' })
  await t.rejects(sender.broadcast_file('file', { domain: '' }), { code: 'ERR_OPTION' })
  await t.rejects(sender.broadcast_file('file', { nonsense: 1 } as object), { code: 'ERR_OPTION' })
  t.throws(() => reader.subscribe_to_files('global', true), { code: 'ERR_OPTION', message: /^file_root must be / })
  t.throws(() => reader.subscribe_to_files('global', false, 5 as never), { code: 'ERR_OPTION' })
  for (const timeout of ['5000', -1, Date.now()])
    await t.rejects(sender.broadcast_file('file', { timeout } as object), { message: /^option timeout must be/ })
  await t.rejects(sender.broadcast_file(undefined as never), { code: 'ERR_OPTION', message: /^path must be/ })
  const read = (): void => undefined
  for (const write of [read, 'false'])
    t.throws(() => sender.subscribe_to_files('global', write as never), { message: /^write must be true or false/ })
  t.throws(() => reader.subscribe_to_files(), { code: 'ERR_OPTION', message: /^reader must be a function/ })
  reader.subscribe_to_files(null as never, null as never, read)
  t.throws(() => reader.subscribe_to_files('global', false, read), { code: 'ERR_BUSY' })
  await subscribed(a, 'global', 1)
  t.strictSame((await sender.broadcast_file('file')).missing, [{ agent: b.name, reason: 'ERR_TOO_LARGE' }])
  await reader.stop()
  t.strictSame((await sender.broadcast_file('file')).delivered, [])
})

/** Creates a sender with the files `small` and `large`, and a subscriber that passes each file to `reader`. */
async function pair(t: Test, reader: FileReader) {
  const [a, b] = (await peers(t, 2)) as [Telepathine, Telepathine]
  const from = await folder(t)
  await writeFile(join(from, 'small'), 'small')
  await writeFile(join(from, 'large'), Buffer.alloc(1 << 20))
  new Agent(b).subscribe_to_files('global', false, reader)
  await subscribed(a, 'global', 1)
  return { sender: new Agent(a, { file_root: from }), receiver: b.name, from, work: new Dispatcher(a) }
}

t.test('delivers all files broadcast just before stop(), each with its own metadata', async (t) => {
  const metas: number[] = []
  const { sender } = await pair(t, (_, __, meta) => void metas.push((meta as { id: number }).id))
  const meta = { id: 0 }
  const ids = Array.from({ length: 100 }, (_, i) => i)
  const sent: Promise<unknown>[] = []
  for (meta.id of ids) sent.push(sender.broadcast_file('small', { destination: `${meta.id}`, meta }))
  await Promise.all([sender.stop(), Promise.allSettled(sent)])
  t.equal(metas.toSorted((x, y) => x - y).join(), ids.join())
})

t.test('files for the same destination arrive in broadcast order', async (t) => {
  const sizes: number[] = []
  const { sender } = await pair(t, (data) => void sizes.push(data.length))
  await Promise.all(['large', 'small'].map((name) => sender.broadcast_file(name, { destination: 'same' })))
  t.strictSame(sizes, [1 << 20, 5])
})

t.test('a file waiting to be sent fails if it is overwritten, but not if it is only appended to', async (t) => {
  const read = new Map<string, string>()
  const held: (() => void)[] = []
  const { sender, receiver, from, work } = await pair(t, (data, destination) => {
    read.set(destination, data.toString())
    return destination.startsWith('held') ? new Promise<void>((release) => held.push(release)) : undefined
  })
  const blockers = [1, 2, 3, 4].map((i) => sender.broadcast_file('small', { destination: `held${i}` }))
  await until(() => held.length === 4)
  await writeFile(join(from, 'log'), 'first')
  const sent = Promise.all(['small', 'log'].map((name) => sender.broadcast_file(name)))
  await until(() => work.stats.pending === 6)
  writeFileSync(join(from, 'small'), 'other')
  writeFileSync(join(from, 'log'), ', second', { flag: 'a' })
  for (const release of held) release()
  await Promise.all(blockers)
  t.strictSame(
    (await sent).map(({ missing }) => missing),
    [[{ agent: receiver, reason: 'ERR_BUSY' }], []],
  )
  t.strictSame([read.get('small'), read.get('log')], [undefined, 'first'])
})

t.test('a file sent immediately after startup reaches its subscribers', async (t) => {
  const { receiver, from } = await pair(t, () => undefined)
  const peer = await new Telepathine(0, [receiver]).start().ready()
  t.teardown(() => peer.stop())
  t.strictSame((await new Agent(peer).broadcast_file(join(from, 'small'))).delivered, [receiver])
})

t.test('a file with mode 600 is written with the same mode on the subscriber', { skip: isWindows }, async (t) => {
  const [a, b] = (await peers(t, 2)) as [Telepathine, Telepathine]
  const [from, to] = [await folder(t), await folder(t)]
  await writeFile(join(from, 'key'), 'secret', { mode: 0o600 })
  new Agent(b, { file_root: to }).subscribe_to_files('global', true)
  await subscribed(a, 'global', 1)
  await new Agent(a, { file_root: from }).broadcast_file('key')
  t.equal((await stat(join(to, 'key'))).mode & 0o777, 0o600)
})

t.test('a file in a private directory gets a private mode on the subscriber', { skip: isWindows }, async (t) => {
  const [a, b] = (await peers(t, 2)) as [Telepathine, Telepathine]
  const [from, elsewhere, to] = [await folder(t), await folder(t), await folder(t)]
  await chmod(from, 0o755)
  await mkdir(join(from, 'keys/old'), { recursive: true })
  await chmod(join(from, 'keys'), 0o700)
  new Agent(b, { file_root: to }).subscribe_to_files('global', true)
  await subscribed(a, 'global', 1)
  const agent = new Agent(a, { file_root: from })
  for (const [destination, path] of Object.entries({
    below: join(from, 'keys/old/key'),
    outside: join(elsewhere, 'key'),
    open: join(from, 'open'),
  })) {
    await writeFile(path, '')
    await agent.broadcast_file(path, { destination })
    const wanted = destination === 'open' ? (await stat(path)).mode & 0o644 : 0o600
    t.equal((await stat(join(to, destination))).mode & 0o777, wanted, destination)
  }
  await writeFile(join(to, 'own'), '', { mode: 0o600 })
  await agent.broadcast_file('keys/old/key', { destination: 'own' })
  await chmod(join(from, 'keys'), 0o755)
  for (const destination of ['below', 'own']) await agent.broadcast_file('keys/old/key', { destination })
  t.equal((await stat(join(to, 'below'))).mode, (await stat(join(to, 'open'))).mode, 'opening the directory lifts it')
  t.equal((await stat(join(to, 'own'))).mode & 0o777, 0o600, "the user's own mode is kept")
})

t.test('a meta value of null arrives as null', async (t) => {
  const [peer] = (await peers(t, 1)) as [Telepathine]
  const file_root = await folder(t)
  await writeFile(join(file_root, 'file'), '12345')
  const agent = new Agent(peer, { file_root })
  const received: unknown[] = []
  agent.subscribe_to_files('global', false, (_data, _destination, meta) => received.push(meta))
  await agent.broadcast_file('file', { meta: null })
  t.strictSame(received, [null])
})

t.test('a broadcast rejects if the peer cannot join, instead of reporting that nobody subscribes', async (t) => {
  const world = new World()
  const agent = new Agent(await world.settle(world.peer(0, [':9000']).start().ready()))
  const rejected = t.rejects(agent.broadcast_file(import.meta.filename), { code: 'ERR_TIMEOUT', message: /joined/ })
  await world.run(95_000)
  await rejected
  await world.stop()
})

t.test('a broadcast from a peer that is still starting waits for the subscribers', async (t) => {
  const world = new World()
  const subscriber = new Agent(await world.settle(world.peer(9000).start().joined()))
  subscriber.subscribe_to_files('global', false, () => {})
  const agent = new Agent(world.peer(0, [':9000']).start())
  let delivered: readonly string[] | undefined
  const broadcast = agent.broadcast_file(import.meta.filename).then((result) => (delivered = result.delivered))
  await until(async () => (await world.run(50), delivered !== undefined))
  t.strictSame(await broadcast, ['127.0.0.1:9000'])
  await world.stop()
})
