// Tests senders and receivers that restart, using real peers on loopback.
import { mkdirSync, rmSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import * as present from '../../lib/files/index.js'
import * as core from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { freePorts } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'

type Library = typeof present & typeof core
const sources: Library = { ...present, ...core }

interface Start {
  readonly port?: number
  readonly library?: Library
  readonly peer?: core.TelepathineOptions
}

/** Sets up a hub peer that only holds state, a source directory and a destination directory. */
async function scene(t: Test, files: Record<string, string>) {
  const ends: (() => Promise<void>)[] = []
  t.teardown(() => Promise.all(ends.map((end) => end())))
  const [from, to] = [await emptyFolder(t), await emptyFolder(t)]
  const hub = await new core.Telepathine(0).start().ready()
  ends.push(() => hub.stop())
  const put = (name: string, text: string, folder = from) => writeFileSync(join(folder, name), text)
  for (const [name, text] of Object.entries(files)) put(name, text)
  const removed: string[] = []
  const errors: unknown[] = []

  async function run(start: Start, make: (library: Library, peer: core.Telepathine) => present.FileShare) {
    const { port = 0, library = sources } = start
    const peer = await new library.Telepathine(port, [hub.name], start.peer).start().ready()
    const share = make(library, peer)
    share.on('removed', (name) => removed.push(name))
    share.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
    const end = () => share.close().then(() => peer.stop())
    ends.push(end)
    await share.ready()
    await until(() => peer.livePeers().includes(hub.name))
    return { peer, share, end }
  }

  return {
    from,
    to,
    put,
    removed,
    errors,
    sharer: (start: Start = {}, options: present.FileInputOptions = {}, folder = from) =>
      run(start, ({ FileInput }, peer) => new FileInput(peer, folder, { settleMS: 20, ...options })),
    syncer: (folder: string) => run({}, ({ FileSync }, peer) => new FileSync(peer, folder, { settleMS: 20 })),
    receiver: (start: Start = {}, folder = to) => run(start, ({ FileOutput }, peer) => new FileOutput(peer, folder)),
    has: (wanted: Record<string, string>, folder = to) =>
      until(async () => isDeepStrictEqual(await filesOf(folder), wanted)),
  }
}

t.setTimeout(fileTimeoutMs)

for (const isMoved of [false, true]) {
  t.test(`a new sender${isMoved ? ' in another directory' : ''} can roll back a stopped sender's file`, async (t) => {
    const { from, put, sharer, receiver, has } = await scene(t, { conf: 'broken' })
    const first = await receiver()
    const broken = await sharer()
    await has({ conf: 'broken' })
    await broken.end()
    const folder = isMoved ? await emptyFolder(t) : from
    put('conf', 'good', folder)
    utimesSync(join(folder, 'conf'), 1e9, 1e9)
    await sharer({}, {}, folder)
    await has({ conf: 'good' })
    rmSync(join(folder, 'conf'))
    await has({})
    await first.end()
    const { share } = await receiver()
    put('marker', '', folder)
    await has({ marker: '' })
    await share.close()
    await has({ marker: '' })
  })
}

for (const where of ['the same address', 'a new address', 'a new path with the same source']) {
  t.test(`after a sender restarts on ${where}, receivers remove only the files that it no longer has`, async (t) => {
    const { from, put, sharer, receiver, has, removed } = await scene(t, { kept: '1', lost: '1' })
    const port = where === 'the same address' ? await freePorts(1) : 0
    const options = where.endsWith('source') ? { source: 'site' } : {}
    await receiver()
    const first = await sharer({ port }, options)
    await has({ kept: '1', lost: '1' })
    await first.end()
    rmSync(join(from, 'lost'))
    const folder = 'source' in options ? await emptyFolder(t) : from
    put('kept', '2', folder)
    await sharer({ port }, options, folder)
    await has({ kept: '2' })
    await until(() => removed.length > 0)
    t.strictSame(removed, ['lost'])
  })
}

t.test('keeps the files from a stopped sender after the cluster forgets it', async (t) => {
  const { to, put, sharer, receiver, has } = await scene(t, { old: '1' })
  const { peer, share } = await receiver({ peer: { forgetAfterMS: 1_000 } })
  const first = await sharer()
  await has({ old: '1' })
  await first.end()
  const other = await emptyFolder(t)
  put('other', '2', other)
  await sharer({}, {}, other)
  await until(async () => !peer.allPeers().includes(first.peer.name) && 'other' in (await filesOf(to)))
  await share.close()
  t.strictSame(await filesOf(to), { old: '1', other: '2' })
})

t.test('keeps a received file when the original grows beyond maxFileSize, even if the sender restarts', async (t) => {
  const { from, put, sharer, receiver, has, removed, errors } = await scene(t, { big: 'small' })
  const port = await freePorts(1)
  await receiver()
  const first = await sharer({ port }, { maxFileSize: 5 })
  await has({ big: 'small' })
  put('big', 'too large')
  await until(() => errors.includes('ERR_TOO_LARGE'))
  await first.end()
  put('marker', '')
  await sharer({ port }, { maxFileSize: 5 })
  await has({ big: 'small', marker: '' })
  t.strictSame(removed, [])
  rmSync(join(from, 'big'))
  await has({ marker: '' })
})

t.test("a restarted receiver removes copies of deleted files, but not the user's own files", async (t) => {
  const { from, to, put, sharer, receiver, has, errors } = await scene(t, { a: 'a', edited: 'e', kept: 'k' })
  const input = await sharer()
  const first = await receiver()
  await has({ a: 'a', edited: 'e', kept: 'k' })
  await first.end()
  for (const folder of [from, to]) put('twin', 'same', folder)
  put('edited', 'mine', to)
  await until(() => input.peer.keys().includes('file:twin'))
  await input.end()
  for (const name of ['a', 'edited', 'twin']) rmSync(join(from, name))
  await sharer()
  await receiver()
  await has({ edited: 'mine', kept: 'k', twin: 'same' })
  await until(() => errors.length > 0)
  t.strictSame(errors, ['ERR_DENIED'])
})

t.test('a deletion just before the sender shuts down reaches a receiver that starts later', async (t) => {
  const { from, sharer, receiver, has } = await scene(t, { a: 'a', b: 'b' })
  const [input, first] = [await sharer(), await receiver()]
  await has({ a: 'a', b: 'b' })
  await first.end()
  rmSync(join(from, 'a'))
  await input.end()
  await receiver()
  await has({ b: 'b' })
})

t.test("a FileOutput opened on a running peer applies a stopped sender's deletions", async (t) => {
  const { from, to, sharer, receiver, has } = await scene(t, { a: 'a', b: 'b' })
  const [input, { peer, share }] = [await sharer(), await receiver()]
  await has({ a: 'a', b: 'b' })
  await share.close()
  rmSync(join(from, 'a'))
  await input.end()
  await until(() => peer.deadPeers().includes(input.peer.name))
  await (await new present.FileOutput(peer, to).ready()).close()
  t.strictSame(await filesOf(to), { b: 'b' })
})

t.test('receivers keep the files of a subdirectory that was emptied while the sender was down', async (t) => {
  const { from, put, sharer, receiver, has, errors, removed } = await scene(t, { top: '', old: '' })
  for (const name of ['filled/deep', 'removed']) mkdirSync(join(from, name), { recursive: true })
  const kept = { 'filled/deep/x': '', 'filled/y': '', 'removed/x': '' }
  for (const name of Object.keys(kept)) put(name, '')
  const [first] = [await sharer(), await receiver()]
  await has({ ...kept, top: '', old: '' })
  await first.end()
  for (const name of ['old', 'filled/deep', 'filled/y', 'removed/x']) rmSync(join(from, name), { recursive: true })
  await sharer()
  await until(() => errors.length === 2)
  await has({ ...kept, top: '' })
  t.strictSame(errors, ['ERR_STOPPED', 'ERR_STOPPED'])
  put('filled/y', 'back')
  await has({ 'filled/deep/x': '', 'filled/y': 'back', 'removed/x': '', top: '' })
  t.notOk(removed.includes('filled/y'))
  for (const name of ['removed', 'filled/y']) rmSync(join(from, name), { recursive: true })
  await has({ 'filled/deep/x': '', top: '' })
  rmSync(join(from, 'filled'), { recursive: true })
  await has({ top: '' })
})

t.test('keeps a received file when a departing FileSync peer unpublishes it without deleting it', async (t) => {
  const { from, put, syncer, receiver, has, removed } = await scene(t, { a: 'a' })
  const other = await emptyFolder(t)
  await receiver()
  const first = await syncer(from)
  await has({ a: 'a' })
  await first.share.close()
  first.peer.delete('file:a')
  put('marker', '', other)
  await syncer(other)
  await until(() => first.peer.livePeers().length === 3)
  await has({ a: 'a', marker: '' })
  t.strictSame(removed, [])
})

t.test(`sends files to and receives files from release ${previousRelease.version}`, async (t) => {
  const built = join(await releasedPackage(), 'dist/lib')
  const library = { ...(await import(`${built}/index.js`)), ...(await import(`${built}/files/index.js`)) } as Library
  const { from, to, put, sharer, receiver, has, removed, errors } = await scene(t, { a: 'a', b: 'b' })
  const [mine, theirs, port] = [await emptyFolder(t), await emptyFolder(t), await freePorts(1)]
  await receiver()
  const old = await sharer({ library, port })
  await has({ a: 'a', b: 'b' })
  await old.end()
  put('c', 'c')
  await sharer({ library, port })
  await has({ a: 'a', b: 'b', c: 'c' })
  t.strictSame(removed, [], 'its restart removes nothing')
  await receiver({ library }, theirs)
  writeFileSync(join(mine, 'key'), 'key', { mode: 0o600 })
  await sharer({}, {}, mine)
  rmSync(join(from, 'a'))
  for (const folder of [to, theirs]) await has({ b: 'b', c: 'c', key: 'key' }, folder)
  t.equal(statSync(join(to, 'key')).mode & 0o777, 0o600)
  rmSync(join(mine, 'key'))
  for (const folder of [to, theirs]) await has({ b: 'b', c: 'c' }, folder)
  t.strictSame(errors, [])
})
