// Files are written synchronously, so that a peer has no chance to publish a half-written one.
import {
  appendFileSync,
  chmodSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { chmod, mkdir, rename, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { FileSync, type FileSyncOptions } from '../../lib/files/index.js'
import type { SharedFile } from '../../lib/files/record.js'
import type { PeerPort } from '../../lib/peer/port.js'
import { long } from '../fixtures/long.js'
import { previousRelease, releasedPackage, releases } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'
import { usePausableTime } from '../fixtures/virtual-time.js'
import { emptyFolder, filesOf, swap, trashed } from './fixtures/disk.js'
import { Peers, type LocalPeer } from './fixtures/peers.js'
import { isWindows } from '../fixtures/platform.js'

const dayMs = 24 * 3_600_000

interface Side {
  name: string
  peer: LocalPeer
  folder: string
  sync: FileSync
  shared: string[]
  errors: (string | undefined)[]
}

/** Starts a peer that syncs a new temporary directory. */
async function side(
  t: Test,
  peers: Peers,
  name: string,
  prepare?: (folder: string) => unknown,
  options: FileSyncOptions = {},
  Kind = FileSync,
): Promise<Side> {
  const folder = await emptyFolder(t)
  await prepare?.(folder)
  return begin(t, peers, name, folder, options, Kind)
}

async function begin(
  t: Test,
  peers: Peers,
  name: string,
  folder: string,
  options: FileSyncOptions = {},
  Kind = FileSync,
): Promise<Side> {
  const peer = peers.get(name) ?? peers.add(name)
  const sync = new Kind(peer.peer, folder, { settleMS: 30, ...options })
  const shared: string[] = []
  const errors: (string | undefined)[] = []
  sync.on('shared', (name) => shared.push(name))
  sync.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
  t.teardown(() => sync.close())
  await sync.ready()
  return { name, peer, folder, sync, shared, errors }
}

/**
 * Adds the peer `b`, and returns the `FileSync` class of the previous release. That class accepts only peers that are
 * registered with the release's own `PeerPort` class.
 */
async function addReleasedPeer(peers: Peers): Promise<typeof FileSync> {
  const lib = join(await releasedPackage(), 'dist/lib')
  peers.add('b').portIn(((await import(join(lib, 'peer/port.js'))) as { PeerPort: typeof PeerPort }).PeerPort)
  return ((await import(join(lib, 'files/index.js'))) as { FileSync: typeof FileSync }).FileSync
}

async function allHave(sides: readonly Side[], files: Record<string, string>): Promise<void> {
  const print = (found: Record<string, string>) => JSON.stringify(Object.entries(found).sort())
  const wanted = print(files)
  for (const { folder } of sides) await until(async () => print(await filesOf(folder)) === wanted)
}

/**
 * Returns how many times each peer has published a file. First syncs a marker file from each peer to all others, to
 * flush any pending changes.
 */
async function shareCounts(sides: readonly Side[]): Promise<number[]> {
  for (const { name, folder } of sides) {
    writeFileSync(join(folder, 'marker'), name)
    for (const side of sides) await until(async () => (await filesOf(side.folder))['marker'] === name)
  }
  return sides.map(({ shared }) => shared.filter((name) => name !== 'marker').length)
}

/**
 * Publishes a marker file and waits until the peer `to` has written it, which shows that it has handled all earlier
 * changes.
 */
async function pass(from: LocalPeer, to: Side, marker = 'marker'): Promise<void> {
  from.set(`file:${marker}`, { data: Buffer.alloc(0), time: 1 })
  await until(async () => marker in (await filesOf(to.folder)))
}

/** Returns the names of the peers that publish a file. */
function sharers(sides: readonly Side[], name: string): string[] {
  return sides.filter((side) => side.peer.keys().includes(`file:${name}`)).map((side) => side.name)
}

t.test('a change reaches every directory, and only one peer publishes it', async (t) => {
  const peers = new Peers()
  const sides = [await side(t, peers, 'a'), await side(t, peers, 'b'), await side(t, peers, 'c')] as const
  const [a, b, c] = sides
  await mkdir(join(b.folder, 'deep'))
  writeFileSync(join(b.folder, 'deep/x'), 'from b')
  await allHave(sides, { 'deep/x': 'from b' })
  writeFileSync(join(c.folder, 'deep/x'), 'from c')
  await allHave(sides, { 'deep/x': 'from c' })
  await until(() => sharers(sides, 'deep/x').join() === 'c')
  await rm(join(a.folder, 'deep'), { recursive: true })
  await allHave(sides, {})
})

t.test("doesn't republish received files", async (t) => {
  const peers = new Peers()
  const sides = [await side(t, peers, 'a'), await side(t, peers, 'b'), await side(t, peers, 'c')] as const
  for (let i = 0; i < 5; i++) {
    writeFileSync(join(sides[0].folder, 'x'), `version ${i}`)
    await allHave(sides, { x: `version ${i}` })
  }
  t.strictSame(await shareCounts(sides), [5, 0, 0])
})

t.test('all peers converge on the same winner after concurrent changes', async (t) => {
  const peers = new Peers()
  const sides = [await side(t, peers, 'a'), await side(t, peers, 'b'), await side(t, peers, 'c')] as const
  for (let round = 0; round < 3; round++) {
    for (const side of sides) writeFileSync(join(side.folder, 'x'), `${round} from ${side.name}`)
    await until(async () => {
      const [one, ...others] = await Promise.all(sides.map(async (side) => (await filesOf(side.folder))['x']))
      return one?.startsWith(String(round)) === true && others.every((other) => other === one)
    })
  }
  await until(() => sharers(sides, 'x').length === 1)
})

t.test('merges existing directories, keeping the newer version of each file', async (t) => {
  const peers = new Peers()
  const filled = (files: Record<string, [text: string, time: number]>) => (folder: string) => {
    for (const [name, [text, time]] of Object.entries(files)) {
      writeFileSync(join(folder, name), text)
      utimesSync(join(folder, name), time, time)
    }
  }
  const inA = filled({ x: ['new', 2_000], y: ['old', 1_000], same: ['same', 1_500], a: ['a', 1_000] })
  const inB = filled({ x: ['old', 1_000], y: ['new', 2_000], same: ['same', 1_500], b: ['b', 1_000] })
  const a = await side(t, peers, 'a', inA)
  const b = await side(t, peers, 'b', inB)
  await allHave([a, b], { x: 'new', y: 'new', same: 'same', a: 'a', b: 'b' })
  const names = ['x', 'y', 'same', 'a', 'b']
  await until(() => names.every((name) => sharers([a, b], name).length === 1))
})

t.test('a restarted peer syncs the edits and deletions that were made while it was offline', async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a')
  let b = await side(t, peers, 'b')
  for (const name of ['kept', 'changed', 'changed here', 'deleted']) writeFileSync(join(a.folder, name), '1')
  await allHave([a, b], { kept: '1', changed: '1', 'changed here': '1', deleted: '1' })
  await b.sync.close()
  writeFileSync(join(a.folder, 'changed'), '2')
  await rm(join(a.folder, 'deleted'))
  writeFileSync(join(b.folder, 'changed here'), '2')
  await allHave([a], { kept: '1', changed: '2', 'changed here': '1' })
  b = await begin(t, peers, 'b', b.folder)
  await allHave([a, b], { kept: '1', changed: '2', 'changed here': '2' })
})

t.test('a new peer receives all files, including those of a dead peer', async (t) => {
  const peers = new Peers()
  const [a, b, c] = [await side(t, peers, 'a'), await side(t, peers, 'b'), await side(t, peers, 'c')]
  writeFileSync(join(a.folder, 'x'), 'x')
  writeFileSync(join(a.folder, 'gone'), 'gone')
  await allHave([a, b, c], { x: 'x', gone: 'gone' })
  await rm(join(a.folder, 'gone'))
  await allHave([a, b, c], { x: 'x' })
  t.strictSame(sharers([a, b, c], 'x'), ['a'])
  peers.kill('a')
  await until(() => sharers([b, c], 'x').join() === 'b')
  await until(() => sharers([b, c], 'gone').join() === 'b')
  a.peer.own.clear()
  const d = await side(t, peers, 'd', (folder) => {
    writeFileSync(join(folder, 'gone'), 'gone')
    utimesSync(join(folder, 'gone'), 1, 1)
  })
  await allHave([b, c, d], { x: 'x' })
})

t.test('treats replacing a file with an older one as a new change', async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'new')
  await allHave([a, b], { x: 'new' })
  writeFileSync(join(b.folder, '..restored'), 'from the backup')
  utimesSync(join(b.folder, '..restored'), 1_000, 1_000)
  renameSync(join(b.folder, '..restored'), join(b.folder, 'x'))
  await until(async () => (await filesOf(a.folder))['x'] === 'from the backup')
  await allHave([a, b], { x: 'from the backup' })
})

t.test("a remote change doesn't corrupt a file that is being written", async (t) => {
  const withoutTime = usePausableTime(t)
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  await withoutTime(async () => {
    writeFileSync(join(a.folder, 'x'), 'half')
    const c = peers.add('c')
    c.set('file:x', { data: Buffer.from('other'), time: Date.now() })
    await pass(c, a)
    await allHave([b], { x: 'other', marker: '' })
    appendFileSync(join(a.folder, 'x'), ' and half')
    // The file system's clock is coarser, which could make this change look older than the remote one.
    utimesSync(join(a.folder, 'x'), new Date(), new Date(Date.now() + 1))
  })
  await allHave([a, b], { x: 'half and half', marker: '' })
  t.strictSame(
    a.shared.filter((name) => name === 'x'),
    ['x'],
    'the half is not shared',
  )
})

t.test("doesn't publish a truncated file that still has its old modification time", async (t) => {
  const withoutTime = usePausableTime(t)
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  const written: number[] = []
  b.sync.on('written', (name, bytes) => name === 'x' && written.push(bytes))
  const path = join(a.folder, 'x')
  writeFileSync(path, 'as it was')
  utimesSync(path, 1_000, 1_000)
  await allHave([a, b], { x: 'as it was' })
  await withoutTime(async () => {
    // Simulates the moment during truncation when the file is empty but still has its old modification time.
    writeFileSync(path, '')
    utimesSync(path, 1_000, 1_000)
    const c = peers.add('c')
    c.set('file:x', { data: Buffer.from('older, but something to look at'), time: 1 })
    // The remote change makes the watcher check the file. If the watcher wrongly decided that the file had stopped
    // changing, the peer would publish the empty file.
    for (const marker of ['read', 'checked', 'reported']) await pass(c, a, marker)
    writeFileSync(path, 'whole again')
  })
  await until(() => written.at(-1) === 'whole again'.length)
  t.strictSame(written, ['as it was'.length, 'whole again'.length])
  t.match(await filesOf(b.folder), { x: 'whole again' })
})

t.test('syncs a change to the executable bit even if the contents are unchanged', { skip: isWindows }, async (t) => {
  const peers = new Peers()
  const sides = [await side(t, peers, 'a'), await side(t, peers, 'b'), await side(t, peers, 'c')] as const
  const [a, b, c] = sides
  const agree = (name: string, isProgram: boolean): Promise<void> =>
    until(async () => {
      const found = await Promise.all(sides.map(({ folder }) => stat(join(folder, name)).catch(() => undefined)))
      return found.every((each) => each !== undefined && ((each.mode & 0o111) !== 0) === isProgram)
    })
  writeFileSync(join(a.folder, 'run'), '#!/bin/sh', { mode: 0o755 })
  writeFileSync(join(a.folder, 'text'), 'text')
  await agree('run', true)
  await agree('text', false)
  await chmod(join(b.folder, 'text'), 0o755)
  await agree('text', true)
  await chmod(join(c.folder, 'run'), 0o644)
  await agree('run', false)
  writeFileSync(join(b.folder, 'text'), 'changed')
  await allHave(sides, { run: '#!/bin/sh', text: 'changed' })
  await agree('text', true)
  t.strictSame(await shareCounts(sides), [2, 2, 1], 'without an echo')
})

long(`syncs with release ${previousRelease.version} and preserves the executable bit`, async (t) => {
  const peers = new Peers()
  const Earlier = await addReleasedPeer(peers)
  const sides = [
    await side(t, peers, 'a'),
    await side(t, peers, 'b', undefined, {}, Earlier),
    await side(t, peers, 'c'),
  ] as const
  const [a, old, c] = sides
  writeFileSync(join(a.folder, 'run'), '1', { mode: 0o755 })
  await allHave(sides, { run: '1' })
  writeFileSync(join(old.folder, 'run'), '2')
  await allHave(sides, { run: '2' })
  for (const { folder } of [a, c]) t.equal((await stat(join(folder, 'run'))).mode & 0o100, 0o100, 'still a program')
  const counts = await shareCounts(sides)
  t.ok(
    counts.every((count) => count <= 2),
    `no echo: ${counts.join()}`,
  )
  await rm(join(old.folder, 'run'))
  await allHave(sides, { marker: 'c' })
})

t.test('a deletion record expires after 30 days by default', async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  const before = Date.now()
  await rm(join(a.folder, 'x'))
  await allHave([a, b], {})
  const record = a.peer.own.get('file:x')
  t.match(record?.value, { deleted: true })
  const { time } = a.peer.get('file:x') as { time: number }
  t.ok(time >= before && time <= Date.now())
  t.equal(record?.expiresAt, time + 30 * dayMs)
})

for (const [days, order, expected] of [
  [21, ['a', 'b'], { kept: 'kept' }],
  [21, ['b', 'a'], { kept: 'kept' }],
  [33, ['a', 'b'], { kept: 'kept', x: 'x' }],
  [33, ['b', 'a'], { kept: 'kept', x: 'x' }],
] as const) {
  const outcome = 'x' in expected ? 'returns on both peers' : 'stays deleted'
  t.test(`a file ${outcome} if b has missed its deletion for ${days} days, and ${order[0]} starts first`, async (t) => {
    const peers = new Peers()
    const old = { a: await side(t, peers, 'a'), b: await side(t, peers, 'b') }
    for (const name of ['x', 'kept']) writeFileSync(join(old.a.folder, name), name)
    await allHave([old.a, old.b], { x: 'x', kept: 'kept' })
    await old.b.sync.close()
    await rm(join(old.a.folder, 'x'))
    await until(() => old.a.peer.own.get('file:x')?.expiresAt !== undefined)
    await old.a.sync.close()
    const clock = useFakeTimers({ toFake: ['Date'], now: Date.now() + days * dayMs, shouldAdvanceTime: true })
    t.teardown(() => clock.restore())
    const [later, sides] = [new Peers(), [] as Side[]]
    for (const name of order) sides.push(await begin(t, later, name, old[name].folder))
    await allHave(sides, expected)
  })
}

t.test("a file doesn't return from a closed FileSync when its deletion record expires", async (t) => {
  const peers = new Peers()
  const options = { rememberDeletedMS: 60_000 }
  const a = await side(t, peers, 'a', (folder) => writeFileSync(join(folder, 'kept'), 'kept'), options)
  const b = await side(t, peers, 'b', (folder) => writeFileSync(join(folder, 'x'), 'x'), options)
  await allHave([a, b], { x: 'x', kept: 'kept' })
  await b.sync.close()
  await rm(join(a.folder, 'x'))
  await until(() => a.peer.own.get('file:x')?.expiresAt !== undefined)
  const clock = useFakeTimers({ toFake: ['Date'], now: Date.now() + 60_000, shouldAdvanceTime: true })
  t.teardown(() => clock.restore())
  const c = await side(t, peers, 'c', undefined, options)
  await until(() => !a.peer.own.has('file:x'))
  writeFileSync(join(c.folder, 'marker'), 'c')
  await until(async () => 'marker' in (await filesOf(a.folder)))
  t.notOk('x' in (await filesOf(a.folder)))
})

t.test('deletions beyond the budget last one day, and those of a restarted peer count toward it', async (t) => {
  const peers = new Peers()
  peers.config.maxStateBytes = 2 * 4_096
  let a = await side(t, peers, 'a', (folder) => writeFileSync(join(folder, 'kept'), ''))
  const days: number[] = []
  for (const name of ['x', 'y', 'z']) {
    writeFileSync(join(a.folder, name), name)
    await until(() => a.shared.includes(name))
    await rm(join(a.folder, name))
    await until(() => a.peer.own.get(`file:${name}`)?.expiresAt !== undefined)
    days.push(Math.round((a.peer.own.get(`file:${name}`)!.expiresAt! - Date.now()) / dayMs))
    await a.sync.close()
    a = await begin(t, peers, 'a', a.folder)
  }
  t.strictSame(days, [30, 30, 1])
})

t.test("a peer whose synced directory disappears doesn't delete files on other peers", async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  await rename(a.folder, `${a.folder}-unmounted`)
  t.teardown(() => rm(`${a.folder}-unmounted`, { recursive: true }))
  await until(() => a.errors.includes('ENOENT'))
  await pass(a.peer, b)
  t.strictSame(await filesOf(b.folder), { x: 'x', marker: '' })
})

t.test('rejects oversized files and names that escape the directory', async (t) => {
  const peers = new Peers()
  const evil = peers.add('evil')
  const a = await side(t, peers, 'a', undefined, { maxFileSize: 10 })
  evil.set('file:../evil', { data: Buffer.from('x'), time: Date.now() })
  evil.set('file:large', { data: Buffer.alloc(11), time: Date.now() })
  evil.set('file:fine', { data: Buffer.alloc(10), time: 5 })
  await until(async () => 'fine' in (await filesOf(a.folder)))
  t.strictSame(a.errors, ['ERR_KEY', 'ERR_TOO_LARGE'])
  writeFileSync(join(a.folder, 'large here'), Buffer.alloc(11))
  await until(() => a.errors.length === 3)
  t.notOk(a.peer.keys().includes('file:large here'))
})

t.test("a write and a deletion made just before close() are synced, and aren't undone by reopening", async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  rmSync(join(a.folder, 'x'))
  writeFileSync(join(a.folder, 'y'), 'y')
  await a.sync.close()
  t.match(a.peer.get('file:x'), { deleted: true })
  await until(() => b.peer.keys().length === 3)
  await allHave([await begin(t, peers, 'a', a.folder), b], { y: 'y' })
})

t.test('a deletion survives a restart while the other peer is offline', async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  await b.sync.close()
  rmSync(join(a.folder, 'x'))
  await a.sync.close()
  const later = new Peers()
  const sides = [await begin(t, later, 'a', a.folder), await begin(t, later, 'b', b.folder)]
  await allHave(sides, {})
})

t.test('restores the files in a replaced directory, and keeps publishing its changes', async (t) => {
  const withoutTime = usePausableTime(t)
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(b.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  await withoutTime(async () => {
    rmSync(b.folder, { recursive: true })
    mkdirSync(b.folder)
  })
  writeFileSync(join(b.folder, 'y'), 'y')
  await allHave([a, b], { x: 'x', y: 'y' })
  t.ok(b.errors.includes('ERR_STOPPED'), 'and the restored file is reported')
})

t.test("a joining peer gets a dead peer's files even if the joining peer's name sorts first", async (t) => {
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  const steps = setInterval(() => clock.tick(100), 2)
  t.teardown(() => {
    clearInterval(steps)
    clock.restore()
  })
  const peers = new Peers()
  const [b, c] = [await side(t, peers, 'b'), await side(t, peers, 'c')]
  writeFileSync(join(c.folder, 'x'), 'x')
  await allHave([b, c], { x: 'x' })
  peers.add('a').set('sync:file:', true)
  c.peer.own.clear()
  peers.kill('c')
  await allHave([await side(t, peers, 'a')], { x: 'x' })
})

t.test('syncs a restrictive file mode and changes to it', { skip: isWindows }, async (t) => {
  const peers = new Peers()
  const sides = [await side(t, peers, 'a'), await side(t, peers, 'b')] as const
  const [a, b] = sides
  const modeIn = async ({ folder }: Side) => (await stat(join(folder, 'key'))).mode & 0o777
  writeFileSync(join(a.folder, 'key'), '1', { mode: 0o600 })
  await allHave(sides, { key: '1' })
  t.equal(await modeIn(b), 0o600)
  writeFileSync(join(b.folder, 'key'), '2')
  await allHave(sides, { key: '2' })
  t.equal(await modeIn(a), 0o600)
  await chmod(join(b.folder, 'key'), 0o644)
  await until(async () => (await modeIn(a)) === 0o644)
})

t.test("restores and reports a file that was deleted while FileSync wasn't running", async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'x')
  await allHave([a, b], { x: 'x' })
  await b.sync.close()
  rmSync(join(b.folder, 'x'))
  const again = await begin(t, peers, 'b', b.folder)
  await allHave([a, b], { x: 'x' })
  t.strictSame(again.errors, ['ERR_STOPPED'])
})

t.test('rolling back a file while its peer is down overrides the version it published earlier', async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a', (folder) => writeFileSync(join(folder, 'x'), 'broken'))
  const record = a.peer.get('file:x')
  await a.sync.close()
  peers.kill('a')
  // `close()` unpublished the file, which a killed peer wouldn't have done, so publish it again.
  a.peer.set('file:x', record)
  writeFileSync(join(a.folder, 'x'), 'good')
  utimesSync(join(a.folder, 'x'), 1_000, 1_000)
  const again = await begin(t, peers, 'b', a.folder)
  t.strictSame(await filesOf(again.folder), { x: 'good' })
})

t.test('an offline edit wins regardless of its modification time if no other peer changed the file', async (t) => {
  const peers = new Peers()
  const unpack = (folder: string, text: string, time: number) => {
    writeFileSync(join(folder, 'x'), text)
    utimesSync(join(folder, 'x'), time, time)
  }
  let a = await side(t, peers, 'a', (folder) => unpack(folder, 'z', 5_000))
  const b = await side(t, peers, 'b')
  for (const [text, time] of [
    ['y', 5_000],
    ['x', 5_000],
    ['w', 1_000],
  ] as const) {
    await a.sync.close()
    unpack(a.folder, text, time)
    a = await begin(t, peers, 'a', a.folder)
    await allHave([a, b], { x: text })
    t.equal((await stat(join(b.folder, 'x'))).mtimeMs, time * 1_000)
  }
  t.strictSame([...a.errors, ...b.errors], [])
})

t.test('keeps and reports the losing version in a conflict', async (t) => {
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  writeFileSync(join(a.folder, 'x'), 'base')
  await allHave([a, b], { x: 'base' })
  await b.sync.close()
  writeFileSync(join(b.folder, 'x'), 'loser')
  utimesSync(join(b.folder, 'x'), 1_000, 1_000)
  writeFileSync(join(a.folder, 'x'), 'winner')
  await until(() => a.shared.length === 2)
  await using again = new FileSync(b.peer.peer, b.folder)
  const error = await new Promise<NodeJS.ErrnoException>((resolve) => again.on('error', resolve))
  t.match(error, { code: 'ERR_DENIED', message: /changed on two peers/ })
  t.equal(readFileSync(error.path ?? '', 'utf8'), 'loser')
  await allHave([a, b], { x: 'winner' })
})

long(`a directory can be upgraded from and downgraded to ${previousRelease.version} without a conflict`, async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a')
  const Earlier = await addReleasedPeer(peers)
  let b = await side(t, peers, 'b', undefined, {}, Earlier)
  for (const [text, Kind] of [
    ['1', Earlier],
    ['2', FileSync],
    ['3', Earlier],
    ['4', FileSync],
  ] as const) {
    await b.sync.close()
    writeFileSync(join(a.folder, 'x'), text)
    await until(() => a.shared.length >= Number(text))
    b = await begin(t, peers, 'b', b.folder, {}, Kind)
    await allHave([a, b], { x: text })
    t.strictSame(b.errors, [])
  }
})

for (const [change, edited] of [
  ['a local edit', 'b'],
  ['a remote edit', 'a'],
] as const) {
  long(`with a stored journal that lacks hashes, ${change} isn't treated as a conflict`, async (t) => {
    const { commit } = releases.find(({ version }) => version === '1.2.0')!
    const file = join(await releasedPackage(commit), 'dist/lib/files/index.js')
    const { FileSync: Writer } = (await import(file)) as { FileSync: typeof FileSync }
    const writers = new Peers()
    const stored = {
      a: await side(t, writers, 'a', (folder) => writeFileSync(join(folder, 'x'), 'common'), {}, Writer),
      b: await side(t, writers, 'b', undefined, {}, Writer),
    }
    await allHave([stored.a, stored.b], { x: 'common' })
    await Promise.all([stored.a.sync.close(), stored.b.sync.close()])
    const peers = new Peers()
    const a = await begin(t, peers, 'a', stored.a.folder)
    await until(() => a.peer.own.has('file:x'))
    writeFileSync(join(stored[edited].folder, 'x'), 'edited')
    utimesSync(join(stored[edited].folder, 'x'), 1_000, 1_000)
    if (edited === 'a') await until(() => String(Buffer.from((a.peer.get('file:x') as SharedFile).data)) === 'edited')
    const b = await begin(t, peers, 'b', stored.b.folder)
    await allHave([a, b], { x: 'edited' })
    t.strictSame([a.errors, b.errors], [[], []])
  })
}

t.test('a journal inside the synced directory is neither published nor overwritten', async (t) => {
  const peers = new Peers()
  const folder = await emptyFolder(t)
  const a = await begin(t, peers, 'a', folder, { stateDirectory: folder })
  const other = peers.add('other')
  await pass(other, a)
  // Waits for the journal, because it is written only after the marker file.
  const journal = async () =>
    Object.keys(await filesOf(folder)).find((name) => /^\.telepathine-ledger-[^.]+$/.test(name))
  await until(async () => (await journal()) !== undefined)
  other.set(`file:${await journal()}`, { data: '', time: 9e12 })
  await until(() => a.errors.length > 0)
  await a.sync.close()
  t.strictSame([a.errors, a.shared], [['ERR_KEY'], []])
})

t.test('close() publishes a pending change first, and then republishes the other files', async (t) => {
  const a = await side(t, new Peers(), 'a', (folder) => writeFileSync(join(folder, 'early'), '1'))
  await until(() => a.shared.length === 1)
  writeFileSync(join(a.folder, 'last'), '2')
  const sets = t.capture(a.peer, 'set', a.peer.set.bind(a.peer))
  await a.sync.close()
  t.strictSame(
    sets.args().map(([key]) => key),
    ['file:last', 'file:last', 'file:early'],
  )
})

t.test("a local deletion delayed by backpressure doesn't override a later remote edit", async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a', (folder) => writeFileSync(join(folder, 'x'), 'old'))
  const other = peers.add('other')
  a.peer.isFull = true
  writeFileSync(join(a.folder, 'blocker'), '')
  await until(() => a.peer.keys().includes('file:blocker'))
  rmSync(join(a.folder, 'x'))
  // A second watcher indicates when the operating system has reported the deletion.
  const witness = await side(t, new Peers(), 'witness', (folder) => writeFileSync(join(folder, 'y'), ''))
  rmSync(join(witness.folder, 'y'))
  await new Promise((resolve) => witness.sync.once('withdrawn', resolve))
  const time = Date.now()
  other.set('file:x', { data: 'later', time })
  await until(() => Date.now() > time)
  a.peer.isFull = false
  a.peer.emit('drain')
  await pass(other, a)
  await a.sync.close()
  t.equal((await filesOf(a.folder))['x'], 'later')
})

for (const [kind, unseen] of [
  ['edit', { data: 'earlier' }],
  ['deletion', { deleted: true }],
] as const) {
  for (const [target, targetTime] of [
    ['a newer file', 3_000],
    ['an older file', 1_000],
    ['a new name', 0],
  ] as const) {
    t.test(`renaming a file to ${target} wins over an earlier remote ${kind} that arrives late`, async (t) => {
      const peers = new Peers()
      const a = await side(t, peers, 'a', (folder) => {
        for (const [name, time] of [
          ['draft', 2_000],
          ['final', targetTime],
        ] as const) {
          if (time === 0) continue
          writeFileSync(join(folder, name), name)
          utimesSync(join(folder, name), time, time)
        }
      })
      const time = Date.now() - 1_000
      renameSync(join(a.folder, 'draft'), join(a.folder, 'final'))
      await until(() => a.shared.filter((name) => name === 'final').length === (targetTime === 0 ? 1 : 2))
      // Renaming a file over a newer one gives it a new timestamp. In that case, restart the sync to check that the
      // timestamp is persisted.
      if (targetTime === 3_000) await a.sync.close()
      else t.equal((await stat(join(a.folder, 'final'))).mtimeMs, 2_000_000, 'keeps its time without a conflict')
      const other = peers.add('other')
      other.set('file:final', { ...unseen, time })
      if (targetTime === 3_000) await begin(t, peers, 'a', a.folder)
      await pass(other, a)
      t.equal((await filesOf(a.folder))['final'], 'draft')
      await until(() => (a.peer.get('file:final') as { time: number }).time > time)
      other.set('file:final', { data: 'later', time: Date.now() + 1_000 })
      await until(async () => (await filesOf(a.folder))['final'] === 'later')
    })
  }
}

t.test('reports a file that is replaced by a symlink, and other peers keep it until the link is removed', async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a', (folder) => writeFileSync(join(folder, 'x'), 'text'))
  const b = await side(t, peers, 'b')
  await allHave([b], { x: 'text' })
  const elsewhere = join(await emptyFolder(t), 'x')
  renameSync(join(a.folder, 'x'), elsewhere)
  symlinkSync(elsewhere, join(a.folder, 'x'))
  await until(() => a.errors.includes('ERR_DENIED'))
  t.strictSame(await filesOf(b.folder), { x: 'text' })
  rmSync(join(a.folder, 'x'))
  await t.resolves(allHave([b], {}))
})

for (const [when, first] of [
  ['offline', 'chmod'],
  ['offline', 'edit'],
  ['out of contact', 'chmod'],
  ['out of contact', 'edit'],
]) {
  t.test(`merges a concurrent chmod and edit (${first} while the peer is ${when})`, { skip: isWindows }, async (t) => {
    const peers = new Peers()
    const a = await side(t, peers, 'a', (folder) => {
      mkdirSync(join(folder, 'sub'))
      writeFileSync(join(folder, 'sub/x'), 'old')
    })
    const b = await side(t, peers, 'b')
    await allHave([b], { 'sub/x': 'old' })
    const change = (kind: string | undefined, { folder }: Side): void => {
      if (kind === 'edit') return writeFileSync(join(folder, 'sub/x'), 'new')
      chmodSync(join(folder, 'sub/x'), 0o600)
      chmodSync(join(folder, 'sub'), 0o700)
    }
    if (when === 'offline') await b.sync.close()
    else for (const { peer } of [a, b]) peer.allPeers = () => []
    for (const [kind, at] of [
      [first, b],
      [first === 'edit' ? 'chmod' : 'edit', a],
    ] as const) {
      const count = at.shared.length
      change(kind, at)
      if (!at.sync.closed) await until(() => at.shared.length > count)
    }
    if (when === 'offline') await begin(t, peers, 'b', b.folder)
    for (const [{ peer }, other] of when === 'offline'
      ? []
      : ([
          [a, 'b'],
          [b, 'a'],
        ] as const)) {
      peer.allPeers = () => [other]
      peer.emit('set', other, 'file:sub/x')
    }
    await allHave([a, b], { 'sub/x': 'new' })
    const modesOf = ({ folder }: Side) => ['sub', 'sub/x'].map((name) => statSync(join(folder, name)).mode & 0o777)
    await t.resolves(until(() => [a, b].every((each) => modesOf(each).join() === [0o700, 0o600].join())))
  })
}

for (const at of ['', 'sub']) {
  for (const isLive of [false, true]) {
    const title = `remounting a volume at "/${at}" ${isLive ? 'while running' : 'between runs'} reverts no changes`
    // Windows can't rename a directory while anything in it is open or watched.
    t.test(title, { skip: isWindows && isLive }, async (t) => {
      const [peers, hidden] = [new Peers(), await emptyFolder(t)]
      const b = await side(t, peers, 'b', (folder) => {
        mkdirSync(join(folder, 'sub'))
        for (const name of ['edited', 'deleted']) writeFileSync(join(folder, 'sub', name), 'old')
      })
      let a = await side(t, peers, 'a')
      await allHave([a], { 'sub/edited': 'old', 'sub/deleted': 'old' })
      await a.sync.close()
      swap(join(a.folder, at), hidden)
      a = await begin(t, peers, 'a', a.folder)
      const files = { 'sub/edited': 'new', 'sub/added': 'new' }
      for (const [name, text] of Object.entries(files)) writeFileSync(join(b.folder, name), text)
      rmSync(join(b.folder, 'sub/deleted'))
      await allHave([a], files)
      if (!isLive) await a.sync.close()
      swap(join(a.folder, at), hidden)
      if (!isLive) await begin(t, peers, 'a', a.folder)
      await t.resolves(allHave([a, b], files))
    })
  }
}

t.test('a file deleted while its publisher is down is restored, even if no peer sees the restart', async (t) => {
  const peers = new Peers()
  const a = await side(t, peers, 'a')
  const b = await side(t, peers, 'b', (folder) => writeFileSync(join(folder, 'x'), 'text'))
  await allHave([a], { x: 'text' })
  // Simulates a busy peer that misses the restart: it never sees the other peer's `sync:file:` key disappear.
  const getRemote = a.peer.getRemote.bind(a.peer)
  a.peer.getRemote = (peer, key) => key === 'sync:file:' || getRemote(peer, key)
  await b.sync.close()
  rmSync(join(b.folder, 'x'))
  await begin(t, peers, 'b', b.folder)
  await t.resolves(allHave([a, b], { x: 'text' }))
})

t.test('swapping in a directory syncs its files despite old mtimes; swapping back is a conflict', async (t) => {
  const peers = new Peers()
  const unpack = (folder: string, text: string) => {
    writeFileSync(join(folder, 'x'), text)
    utimesSync(join(folder, 'x'), 1_000, 1_000)
  }
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b')]
  unpack(a.folder, 'first')
  await allHave([b], { x: 'first' })
  const other = await emptyFolder(t)
  unpack(other, 'second')
  swap(a.folder, other)
  await allHave([b, a], { x: 'second' })
  t.strictSame([...a.errors, ...b.errors], [])
  swap(a.folder, other)
  await allHave([b, a], { x: 'first' })
  await until(() => b.errors.includes('ERR_DENIED'))
})

t.test("a restored backup overwrites another peer's later edit, which that peer keeps in its trash", async (t) => {
  const stateDirectory = await emptyFolder(t)
  const peers = new Peers()
  const [a, b] = [await side(t, peers, 'a'), await side(t, peers, 'b', undefined, { stateDirectory })]
  writeFileSync(join(a.folder, 'x'), 'archived')
  await allHave([b], { x: 'archived' })
  writeFileSync(join(b.folder, 'x'), 'edited')
  await allHave([a], { x: 'edited' })
  // Waits for the file system's coarse clock to advance, because the restored directory is treated as new only if it
  // was created after the edit.
  const probe = join(await emptyFolder(t), 'probe')
  await until(() => (writeFileSync(probe, 'x'), statSync(probe).ctimeMs > statSync(a.folder).ctimeMs))
  const restored = await emptyFolder(t)
  writeFileSync(join(restored, 'x'), 'archived')
  swap(a.folder, restored)
  await until(() => b.errors.includes('ERR_DENIED'))
  await allHave([b, a], { x: 'archived' })
  t.strictSame(b.errors, ['ERR_DENIED'])
  t.strictSame(await trashed(stateDirectory), ['x=edited'])
})

for (const editor of ['a', 'b'] as const) {
  t.test(`saves a restored file that is mistaken for an outdated copy (last edit on peer ${editor})`, async (t) => {
    const [peers, backup] = [new Peers(), await emptyFolder(t)]
    const unpack = (folder: string) => {
      writeFileSync(join(folder, 'x'), 'good')
      utimesSync(join(folder, 'x'), 1_000, 1_000)
    }
    unpack(backup)
    const [a, b] = [await side(t, peers, 'a', unpack), await side(t, peers, 'b')]
    await allHave([b], { x: 'good' })
    writeFileSync(join({ a, b }[editor].folder, 'x'), 'bad')
    await allHave([a, b], { x: 'bad' })
    const reported = new Promise<NodeJS.ErrnoException>((resolve) =>
      a.sync.on('error', (error: NodeJS.ErrnoException) => error.code === 'ERR_DENIED' && resolve(error)),
    )
    swap(a.folder, backup)
    const error = await reported
    t.match(error, { code: 'ERR_DENIED', message: /treated as outdated/ })
    t.equal(readFileSync(error.path ?? '', 'utf8'), 'good')
  })
}
