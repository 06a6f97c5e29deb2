import { appendFileSync, mkdirSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { chmod, mkdir, rm, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { FileOutput, FileInput, type FileInputOptions, type SharedFile } from '../../lib/files/index.js'
import { publicTmpdir } from '../fixtures/temporary.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf, swap } from './fixtures/disk.js'
import { Peers, type LocalPeer } from './fixtures/peers.js'
import { isWindows } from '../fixtures/platform.js'

async function sharing(t: Test, path: string, options: FileInputOptions = {}) {
  const peer = new Peers().add('a')
  const input = new FileInput(peer.peer, path, { settleMS: 30, ...options })
  const errors: (string | undefined)[] = []
  input.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
  t.teardown(() => input.close())
  await input.ready()
  return { peer, input, errors }
}

/** Waits until the peer has published exactly these files. */
function shares(peer: LocalPeer, files: Record<string, string>): Promise<void> {
  const textOf = (key: string) => Buffer.from((peer.get(key) as SharedFile).data).toString()
  return until(() =>
    isDeepStrictEqual(Object.fromEntries(peer.keys().map((key) => [key.slice(5), textOf(key)])), files),
  )
}

/** Writes files to a directory the way Kubernetes updates a mounted volume. */
function mount(folder: string, round: number, text: string): void {
  const dated = (n: number) => `..2026_01_02_03_04_05.${n}`
  mkdirSync(join(folder, dated(round), 'sub'), { recursive: true })
  for (const name of ['cert.pem', 'sub/key']) writeFileSync(join(folder, dated(round), name), text)
  symlinkSync(dated(round), join(folder, '..data_tmp'))
  renameSync(join(folder, '..data_tmp'), join(folder, '..data'))
  if (round > 0) return rmSync(join(folder, dated(round - 1)), { recursive: true })
  for (const name of ['cert.pem', 'sub']) symlinkSync(`..data/${name}`, join(folder, name))
}

t.test('publishes the files in a directory byte for byte', async (t) => {
  const folder = await emptyFolder(t)
  const all = Uint8Array.from({ length: 256 }, (_, i) => i)
  await mkdir(join(folder, 'sub/ü'), { recursive: true })
  await writeFile(join(folder, 'sub/ü/all.bin'), all)
  await utimes(join(folder, 'sub/ü/all.bin'), 1_700_000_000, 1_700_000_000.25)
  await writeFile(join(folder, 'empty'), '')
  const { peer } = await sharing(t, folder)
  t.strictSame(peer.keys().sort(), ['file:empty', 'file:sub/ü/all.bin'])
  const { origin, ...record } = peer.get('file:sub/ü/all.bin') as SharedFile
  t.strictSame(record, { data: all, time: 1_700_000_000_250, ...(!isWindows && { folders: [0o700, 0o755, 0o755] }) })
  t.type(origin, 'string')
  t.match(peer.get('file:empty'), { data: { length: 0 } })
})

t.test('publishes a single file under its name with a custom keyPrefix', async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'one.txt'), 'one')
  await writeFile(join(folder, 'two.txt'), 'two')
  const { peer } = await sharing(t, join(folder, 'one.txt'), { keyPrefix: 'config/' })
  t.strictSame(peer.keys(), ['config/one.txt'])
})

t.test('publishes changes and deletions, but not files whose contents are unchanged', async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'a'), '1')
  const { peer, input } = await sharing(t, folder)
  const shared: string[] = []
  input.on('shared', (name, bytes) => shared.push(`${name} ${bytes}`))
  await writeFile(join(folder, 'a'), '22')
  await until(() => shared.includes('a 2'))
  await utimes(join(folder, 'a'), 5, 5)
  await writeFile(join(folder, 'b'), 'b')
  await until(() => shared.includes('b 1'))
  t.strictSame(shared, ['a 2', 'b 1'], 'a new time alone is no change')
  await rm(join(folder, 'a'))
  await until(() => !peer.keys().includes('file:a'))
  t.strictSame(peer.keys(), ['file:b'])
})

t.test('skips oversized files, and keeps the last version of a file that grows too large', async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'large'), Buffer.alloc(101))
  await writeFile(join(folder, 'fits'), Buffer.alloc(100))
  const { peer, errors } = await sharing(t, folder, { maxFileSize: 100 })
  t.strictSame(peer.keys(), ['file:fits'])
  t.strictSame(errors, ['ERR_TOO_LARGE'])
  await writeFile(join(folder, 'fits'), Buffer.alloc(102))
  await until(() => errors.length === 2)
  t.match(peer.get('file:fits'), { data: { length: 100 } })
  t.strictSame(errors, ['ERR_TOO_LARGE', 'ERR_TOO_LARGE'])
})

t.test('limits files to 1 MiB by default', async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'fits'), Buffer.alloc(1 << 20))
  await writeFile(join(folder, 'large'), Buffer.alloc((1 << 20) + 1))
  const { peer } = await sharing(t, folder)
  t.strictSame(peer.keys(), ['file:fits'])
})

t.test('publishes editor backup files', async (t) => {
  const folder = join(await emptyFolder(t), 'data~')
  await mkdir(join(folder, 'old~'), { recursive: true })
  const names = ['notes~', 'v1.data.swp', '.x.swx', 'x.subl-1.tmp', '.env', 'old~/x']
  for (const name of names) await writeFile(join(folder, name), 'x')
  const { peer, errors } = await sharing(t, folder)
  t.strictSame(peer.keys().sort(), names.map((name) => `file:${name}`).sort())
  t.strictSame(errors, [])
})

t.test("reports file names that aren't valid UTF-8", { skip: process.platform !== 'linux' }, async (t) => {
  const folder = await emptyFolder(t)
  const named = (letter: number): Buffer => Buffer.concat([Buffer.from(`${folder}/b`), Buffer.from([letter])])
  await writeFile(named(0xfc), 'x')
  const { peer, errors } = await sharing(t, folder)
  await until(() => errors.length === 1)
  await writeFile(named(0xe4), 'x')
  await until(() => errors.length === 2)
  t.strictSame(errors, ['ERR_KEY', 'ERR_KEY'])
  t.strictSame(peer.keys(), [])
})

t.test('reports unreadable files and directories', { skip: process.getuid?.() !== 0 }, async (t) => {
  const folder = await emptyFolder(t, publicTmpdir())
  await chmod(folder, 0o755)
  await writeFile(join(folder, 'secret'), 'x', { mode: 0o000 })
  await mkdir(join(folder, 'closed'), { mode: 0o000 })
  process.seteuid?.(65_534)
  t.teardown(() => process.seteuid?.(0))
  const { peer, errors } = await sharing(t, folder)
  await until(() => errors.length === 2)
  t.strictSame(errors, ['EACCES', 'EACCES'])
  t.strictSame(peer.keys(), [])
})

t.test('publishes changes to the executable bit', { skip: isWindows }, async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'run'), 'x', { mode: 0o755 })
  await writeFile(join(folder, 'text'), 'x')
  const { peer } = await sharing(t, folder)
  const markOf = (name: string): unknown => (peer.get(`file:${name}`) as SharedFile).executable
  t.equal(markOf('run'), true)
  t.notOk('executable' in (peer.get('file:text') as object), 'others have no such field')
  await chmod(join(folder, 'text'), 0o755)
  await chmod(join(folder, 'run'), 0o644)
  await until(() => markOf('text') === true && markOf('run') === false)
})

t.test('skips and reports names that are invalid on some systems', { skip: isWindows }, async (t) => {
  const folder = await emptyFolder(t)
  for (const name of ['a:b', 'nul.txt', 'back\\slash', 'fine']) await writeFile(join(folder, name), 'x')
  const { peer, errors } = await sharing(t, folder)
  t.strictSame(peer.keys(), ['file:fine'])
  t.strictSame(errors, ['ERR_KEY', 'ERR_KEY', 'ERR_KEY'])
})

t.test('pauses under backpressure, and publishes the remaining files on close()', async (t) => {
  const folder = await emptyFolder(t)
  for (const name of ['a', 'b', 'c']) await writeFile(join(folder, name), name)
  const peer = new Peers().add('a')
  peer.isFull = true
  const input = new FileInput(peer.peer, folder, { settleMS: 10 })
  // Waits for a second `FileInput` with a longer `settleMS`. By then, the first one would have published every file if
  // it ignored backpressure.
  await sharing(t, folder, { settleMS: 100 })
  await until(() => peer.listenerCount('drain') > 0)
  t.equal(peer.keys().length, 1)
  peer.emit('drain')
  await until(() => peer.keys().length === 2)
  await input.close()
  t.equal(peer.keys().length, 3)
})

for (const [kind, bytes, batch] of [
  ['small files in batches', 10, 32],
  ['large files in batches of at most 4 MiB', 500_000, 8],
] as const) {
  t.test(`publishes a backlog of ${kind}`, async (t) => {
    const folder = await emptyFolder(t)
    for (let n = 0; n < 70; n++) writeFileSync(join(folder, `${n}`), Buffer.alloc(bytes))
    const peer = new Peers().add('a')
    peer.isFull = true
    const input = new FileInput(peer.peer, folder, { settleMS: 10 })
    await until(() => peer.keys().length >= batch)
    t.equal(peer.keys().length, batch, 'waits for a drain')
    await input.close()
    t.equal(peer.keys().length, 70)
  })
}

t.test('close() stops watching, leaves the files published and is idempotent', async (t) => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'a'), 'a')
  const { peer, input } = await sharing(t, folder)
  const slower = await sharing(t, folder, { settleMS: 150 })
  await Promise.all([input.close(), input.close()])
  await writeFile(join(folder, 'b'), 'b')
  await until(() => slower.peer.keys().includes('file:b'))
  t.strictSame(peer.keys(), ['file:a'])
  t.equal(peer.eventNames().length, 0)
})

t.test('rejects a missing path and invalid options', async (t) => {
  const folder = await emptyFolder(t)
  const peer = new Peers().add('a').peer
  const input = new FileInput(peer, join(folder, 'none'))
  input.on('error', () => undefined)
  await t.rejects(input.ready(), { code: 'ENOENT' })
  await input.close()
  const sizes = [{ maxFileSize: -1 }, { maxFileSize: 1.5 }, { maxFileSize: '1' }]
  const wrong: object[] = [...sizes, { keyPrefix: '' }, { settle: 5 }, { peerSubdirectory: true }]
  for (const options of wrong) {
    t.throws(() => new FileInput(peer, folder, options), { code: 'ERR_OPTION' }, JSON.stringify(options))
  }
})

t.test('rejects a path that is empty or not a string', async (t) => {
  for (const path of [undefined, '', 5]) {
    t.throws(() => new FileInput(new Peers().add('a').peer, path as string), { code: 'ERR_OPTION', message: /^path/ })
  }
})

t.test('keeps watching a directory that is recreated or renamed into place', async (t) => {
  const home = await emptyFolder(t)
  const folder = join(home, 'dist')
  const build = (path: string, text: string) => {
    mkdirSync(join(path, 'sub'), { recursive: true })
    writeFileSync(join(path, 'sub/x'), text)
  }
  build(folder, '1')
  const { peer, errors } = await sharing(t, folder)
  rmSync(folder, { recursive: true })
  build(folder, '2')
  await shares(peer, { 'sub/x': '2' })
  writeFileSync(join(folder, 'new'), '3')
  await shares(peer, { 'sub/x': '2', new: '3' })
  // Windows can't rename a directory while a subdirectory is watched.
  if (isWindows) return
  renameSync(folder, join(home, 'old'))
  await until(() => errors.includes('ENOENT'))
  build(join(home, 'next'), '4')
  renameSync(join(home, 'next'), folder)
  await shares(peer, { 'sub/x': '4' })
  writeFileSync(join(folder, 'sub/x'), '5')
  await shares(peer, { 'sub/x': '5' })
})

t.test('follows the symlinks of a Kubernetes volume, for a single file and for a directory', async (t) => {
  const folder = await emptyFolder(t)
  mount(folder, 0, 'old')
  const [one, all] = await Promise.all([sharing(t, join(folder, 'cert.pem')), sharing(t, folder)])
  await shares(one.peer, { 'cert.pem': 'old' })
  await shares(all.peer, { 'cert.pem': 'old', 'sub/key': 'old' })
  // Windows can't replace a directory link by renaming another over it.
  if (isWindows) return
  let withdrawn = 0
  for (const { input } of [one, all]) input.on('withdrawn', () => withdrawn++)
  mount(folder, 1, 'new')
  await shares(one.peer, { 'cert.pem': 'new' })
  await shares(all.peer, { 'cert.pem': 'new', 'sub/key': 'new' })
  t.strictSame([withdrawn, one.errors, all.errors], [0, [], []])
})

t.test('publishes a directly shared symlink, but skips symlinks that point outside a shared directory', async (t) => {
  const home = await emptyFolder(t)
  mkdirSync(join(home, 'live'))
  for (const n of ['1', '2']) writeFileSync(join(home, `cert${n}.pem`), n)
  const link = join(home, 'live/cert.pem')
  symlinkSync('../cert1.pem', link)
  symlinkSync('..', join(home, 'live/up'))
  const [one, all] = await Promise.all([sharing(t, link), sharing(t, join(home, 'live'))])
  t.strictSame([one.peer.keys(), all.peer.keys(), all.errors], [['file:cert.pem'], [], ['ERR_DENIED', 'ERR_DENIED']])
  rmSync(link)
  symlinkSync('../cert2.pem', link)
  await shares(one.peer, { 'cert.pem': '2' })
})

t.test('ready() resolves even if a file keeps changing, and that file is reported with ERR_BUSY', async (t) => {
  const folder = await emptyFolder(t)
  writeFileSync(join(folder, 'quiet'), 'quiet')
  const append = () => appendFileSync(join(folder, 'log'), '.')
  append()
  // Changes the file on every event loop iteration.
  let next = setImmediate(function again() {
    append()
    next = setImmediate(again)
  })
  t.teardown(() => clearImmediate(next))
  const { peer, errors } = await sharing(t, folder, { settleMS: 5 })
  t.ok(peer.keys().includes('file:quiet'))
  await until(() => errors.includes('ERR_BUSY'))
})

t.test('close() publishes earlier changes, but not a deletion made after the call', async (t) => {
  const folder = await emptyFolder(t)
  for (const name of ['changed', 'deleted', 'deleted later']) writeFileSync(join(folder, name), '1')
  const { peer, input } = await sharing(t, folder)
  writeFileSync(join(folder, 'changed'), '22')
  mkdirSync(join(folder, 'sub'))
  writeFileSync(join(folder, 'sub/new'), '3')
  rmSync(join(folder, 'deleted'))
  const closing = input.close()
  rmSync(join(folder, 'deleted later'))
  await closing
  t.strictSame(peer.keys().sort(), ['file:changed', 'file:deleted later', 'file:sub/new'])
  t.match(peer.get('file:changed'), { data: { length: 2 } })
})

t.test('a new FileInput on the same peer unpublishes files that were deleted while none was open', async (t) => {
  const folder = await emptyFolder(t)
  for (const name of ['a', 'b']) writeFileSync(join(folder, name), name)
  const { peer, input } = await sharing(t, folder)
  await input.close()
  rmSync(join(folder, 'a'))
  await (await new FileInput(peer.peer, folder, { settleMS: 5 }).ready()).close()
  t.strictSame(peer.keys(), ['file:b'])
})

t.test('if the directory is replaced by an empty one, old files stay published until one is added', async (t) => {
  const home = await emptyFolder(t)
  const folder = join(home, 'volume')
  mkdirSync(folder)
  writeFileSync(join(folder, 'x'), 'x')
  const { peer, errors } = await sharing(t, folder)
  renameSync(folder, join(home, 'unmounted'))
  mkdirSync(folder)
  await until(() => errors.includes('ERR_STOPPED'))
  t.strictSame(peer.keys(), ['file:x'])
  writeFileSync(join(folder, 'y'), 'y')
  await shares(peer, { y: 'y' })
  rmSync(folder, { recursive: true })
  await shares(peer, {})
})

t.test('reports a subdirectory that is replaced by a symlink, and keeps its files published', async (t) => {
  const [folder, elsewhere] = [await emptyFolder(t), await emptyFolder(t)]
  // Windows can't rename a directory while a subdirectory is watched.
  const inner = isWindows ? 'sub' : 'sub/deep'
  mkdirSync(join(folder, inner), { recursive: true })
  writeFileSync(join(folder, inner, 'x'), 'x')
  writeFileSync(join(folder, 'top'), '1')
  const { peer, errors } = await sharing(t, folder)
  renameSync(join(folder, 'sub'), join(elsewhere, 'sub'))
  symlinkSync(join(elsewhere, 'sub'), join(folder, 'sub'))
  await until(() => errors.includes('ERR_DENIED'))
  t.strictSame(peer.keys().sort(), [`file:${inner}/x`, 'file:top'])
  rmSync(join(folder, 'sub'))
  await t.resolves(shares(peer, { top: '1' }), 'until the link is deleted')
})

t.test('removing a symlink that replaced the only subdirectory unpublishes all of its files', async (t) => {
  const [folder, elsewhere] = [await emptyFolder(t), await emptyFolder(t)]
  mkdirSync(join(folder, 'sub'))
  writeFileSync(join(folder, 'sub/x'), 'x')
  const { peer, errors } = await sharing(t, folder)
  renameSync(join(folder, 'sub'), join(elsewhere, 'sub'))
  symlinkSync(join(elsewhere, 'sub'), join(folder, 'sub'))
  await until(() => errors.includes('ERR_DENIED'))
  rmSync(join(folder, 'sub'))
  await t.resolves(shares(peer, {}))
})

t.test('if files become symlinks while the sender is down, copies stay until the links are removed', async (t) => {
  const [folder, copies] = [await emptyFolder(t), await emptyFolder(t)]
  const files = { top: '1', cert: '2', 'moved/x': '3', 'missing/x': '4' }
  for (const name of ['moved', 'missing']) mkdirSync(join(folder, name))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(folder, name), text)
  const peers = new Peers()
  const first = await new FileInput(peers.add('first').peer, folder, { settleMS: 5 }).ready()
  const output = new FileOutput(peers.add('receiver').peer, copies)
  t.teardown(() => output.close())
  const copied = (wanted: object) => until(async () => isDeepStrictEqual(await filesOf(copies), wanted))
  await copied(files)
  await first.close()
  peers.kill('first')
  const links = { cert: '../gone/cert', moved: await emptyFolder(t), missing: '../gone' }
  for (const [name, target] of Object.entries(links)) {
    rmSync(join(folder, name), { recursive: true })
    symlinkSync(target, join(folder, name))
  }
  const second = new FileInput(peers.add('second').peer, folder, { settleMS: 5 })
  t.teardown(() => second.close())
  const errors = new Set<string | undefined>()
  second.on('error', ({ message }) => errors.add(message.split('"')[1]))
  await second.ready()
  writeFileSync(join(folder, 'top'), 'new')
  await copied({ ...files, top: 'new' })
  t.strictSame(errors, new Set(Object.keys(links)))
  for (const name of Object.keys(links)) rmSync(join(folder, name))
  await copied({ top: 'new' })
})

t.test("a symlink stays published if its target's volume disappears, but not if the target is deleted", async (t) => {
  const home = await emptyFolder(t)
  for (const name of ['volume', 'in/inner']) mkdirSync(join(home, name), { recursive: true })
  for (const name of ['volume/x', 'in/inner/x', 'in/x']) writeFileSync(join(home, name), 'x')
  const links = { single: 'volume/x', 'in/through': 'inner/x', 'in/beside': 'x' }
  for (const [name, target] of Object.entries(links)) symlinkSync(target, join(home, name))
  const [one, all] = await Promise.all([sharing(t, join(home, 'single')), sharing(t, join(home, 'in'))])
  const named: string[] = []
  all.input.on('error', ({ message }) => named.push(message.split('"')[1] ?? ''))
  for (const name of ['volume', 'in/inner']) renameSync(join(home, name), join(await emptyFolder(t), 'away'))
  symlinkSync('../gone', join(home, 'in/inner'))
  rmSync(join(home, 'in/x'))
  await until(() => one.errors.includes('ERR_DENIED') && named.includes('through'))
  await until(() => !all.peer.keys().includes('file:beside'))
  t.strictSame([one.peer.keys(), all.peer.keys().includes('file:through')], [['file:single'], true])
})

t.test('unpublishes nothing when a volume is unmounted and a file is then created in its mount point', async (t) => {
  const [mountPoint, folder] = [await emptyFolder(t), await emptyFolder(t)]
  writeFileSync(join(folder, 'x'), 'x')
  const createdAt = Date.now()
  await until(() => Date.now() > createdAt)
  const { peer, input, errors } = await sharing(t, folder)
  swap(folder, mountPoint)
  await until(() => errors.includes('ERR_STOPPED'))
  writeFileSync(join(folder, 'y'), 'y')
  await until(() => peer.keys().includes('file:y'))
  await input.close()
  t.strictSame(peer.keys(), ['file:x', 'file:y'])
})
