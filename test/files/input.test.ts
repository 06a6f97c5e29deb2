import { chmod, mkdir, rm, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { FileInput, type FileInputOptions, type SharedFile } from '../../lib/files/index.js'
import { until } from '../fixtures/until.js'
import { emptyFolder } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

async function sharing(t: Test, path: string, options: FileInputOptions = {}) {
  const peer = new Peers().add('a')
  const input = new FileInput(peer.peer, path, { settleMS: 30, ...options })
  const errors: (string | undefined)[] = []
  input.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
  t.teardown(() => input.close())
  await input.ready()
  return { peer, input, errors }
}

t.test('shares the files of a folder byte for byte', async t => {
  const folder = await emptyFolder(t)
  const all = Uint8Array.from({ length: 256 }, (_, i) => i)
  await mkdir(join(folder, 'sub/ü'), { recursive: true })
  await writeFile(join(folder, 'sub/ü/all.bin'), all)
  await utimes(join(folder, 'sub/ü/all.bin'), 1_700_000_000, 1_700_000_000.25)
  await writeFile(join(folder, 'empty'), '')
  const { peer } = await sharing(t, folder)
  t.strictSame(peer.keys().sort(), ['file:empty', 'file:sub/ü/all.bin'])
  t.strictSame(peer.get('file:sub/ü/all.bin'), { data: all, time: 1_700_000_000_250 })
  t.match(peer.get('file:empty'), { data: { length: 0 } })
})

t.test('shares a single file under its name with a chosen prefix', async t => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'one.txt'), 'one')
  await writeFile(join(folder, 'two.txt'), 'two')
  const { peer } = await sharing(t, join(folder, 'one.txt'), { keyPrefix: 'config/' })
  t.strictSame(peer.keys(), ['config/one.txt'])
})

t.test('publishes changes and deletions, but no unchanged file', async t => {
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

t.test('leaves out large files, and withdraws those that become too large', async t => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'large'), Buffer.alloc(101))
  await writeFile(join(folder, 'fits'), Buffer.alloc(100))
  const { peer, errors } = await sharing(t, folder, { maxFileSize: 100 })
  t.strictSame(peer.keys(), ['file:fits'])
  t.strictSame(errors, ['ERR_TOO_LARGE'])
  await writeFile(join(folder, 'fits'), Buffer.alloc(102))
  await until(() => peer.keys().length === 0)
  t.strictSame(errors, ['ERR_TOO_LARGE', 'ERR_TOO_LARGE'])
})

t.test('accepts at most one mebibyte by default', async t => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'fits'), Buffer.alloc(1 << 20))
  await writeFile(join(folder, 'large'), Buffer.alloc((1 << 20) + 1))
  const { peer } = await sharing(t, folder)
  t.strictSame(peer.keys(), ['file:fits'])
})

t.test('shares backup files of editors', async t => {
  const folder = join(await emptyFolder(t), 'data~')
  await mkdir(join(folder, 'old~'), { recursive: true })
  const names = ['notes~', 'v1.data.swp', '.x.swx', 'x.subl-1.tmp', '.env', 'old~/x']
  for (const name of names) await writeFile(join(folder, name), 'x')
  const { peer, errors } = await sharing(t, folder)
  t.strictSame(peer.keys().sort(), names.map(name => `file:${name}`).sort())
  t.strictSame(errors, [])
})

t.test('reports a name that is not UTF-8, at the start and later', { skip: process.platform !== 'linux' }, async t => {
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

t.test('reports unreadable files and folders', { skip: process.getuid?.() !== 0 }, async t => {
  const folder = await emptyFolder(t)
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

t.test('publishes changes of the execute permission', { skip: process.platform === 'win32' }, async t => {
  const folder = await emptyFolder(t)
  await writeFile(join(folder, 'run'), 'x', { mode: 0o755 })
  await writeFile(join(folder, 'text'), 'x')
  const { peer } = await sharing(t, folder)
  const markOf = (name: string): unknown => (peer.get(`file:${name}`) as SharedFile).executable
  t.equal(markOf('run'), true)
  t.strictSame(Object.keys(peer.get('file:text') as object), ['data', 'time'], 'others look as they always did')
  await chmod(join(folder, 'text'), 0o755)
  await chmod(join(folder, 'run'), 0o644)
  await until(() => markOf('text') === true && markOf('run') === false)
})

t.test('leaves out names that some systems do not allow', { skip: process.platform === 'win32' }, async t => {
  const folder = await emptyFolder(t)
  for (const name of ['a:b', 'nul.txt', 'back\\slash', 'fine']) await writeFile(join(folder, name), 'x')
  const { peer, errors } = await sharing(t, folder)
  t.strictSame(peer.keys(), ['file:fine'])
  t.strictSame(errors, ['ERR_KEY', 'ERR_KEY', 'ERR_KEY'])
})

t.test('waits while the peer is overloaded, until it is closed', async t => {
  const folder = await emptyFolder(t)
  for (const name of ['a', 'b', 'c']) await writeFile(join(folder, name), name)
  const peer = new Peers().add('a')
  peer.isFull = true
  const input = new FileInput(peer.peer, folder, { settleMS: 10 })
  // a slower input of the same folder shows that there was time to share all files
  await sharing(t, folder, { settleMS: 100 })
  await until(() => peer.listenerCount('drain') > 0)
  t.equal(peer.keys().length, 1)
  peer.emit('drain')
  await until(() => peer.keys().length === 2)
  await input.close()
  t.equal(peer.keys().length, 2)
})

t.test('close stops to watch and leaves the files shared; a second call does nothing', async t => {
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

t.test('refuses a missing path and unknown options', async t => {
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
