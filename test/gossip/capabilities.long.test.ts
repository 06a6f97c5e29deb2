/** Tests how peers treat other releases: the previous one shares a cluster, and older ones are reported. */
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t, { type Test } from 'tap'
import * as present from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { commitOf, releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

const load = async (commit?: string): Promise<typeof present> =>
  import(pathToFileURL(join(await releasedPackage(commit), 'dist/lib/index.js')).href)
const previous = await load()
const loadVersion = (version: string) => load(commitOf(version))
const tooOld = await loadVersion('1.9.0')
const oldest = await loadVersion('1.0.0')

async function start(t: Test, release: typeof present, seed?: { name: string }, network?: string) {
  const warnings: string[] = []
  const logger = { warn: (line: string) => void warnings.push(line), info() {} }
  const options = release === oldest ? {} : { logger, network, http: true }
  const peer = new release.Telepathine(0, seed ? [seed.name] : [], options)
  const rejections: present.Rejection[] = []
  peer.on('peer:rejected', (rejection) => rejections.push(rejection))
  t.teardown(() => peer.stop())
  await peer.start().ready()
  const reports = (): string[] => warnings.filter((line) => line.includes('upgrade all peers to 2.0.0'))
  return { peer, name: peer.name, rejections, reports }
}

t.test('a peer whose seed is too old stays incomplete, and reports the upgrade step once', async (t) => {
  const old = await start(t, tooOld)
  const { peer, rejections, reports } = await start(t, present, old)
  await until(() => peer.rejections > 1)
  t.match(rejections[0], { code: 'cluster:release' })
  t.strictSame([peer.isComplete, reports().length], [false, 1])
})

for (const version of ['1.0.0', '1.6.0', '1.9.0']) {
  t.test(`both sides keep reporting a ${version} peer that joins a running cluster`, async (t) => {
    const seed = await start(t, present)
    await seed.peer.joined()
    const old = await start(t, await loadVersion(version), seed)
    await until(() => seed.peer.rejections > 2 && old.peer.rejections > 2)
    t.ok(seed.rejections.some(({ code }) => code === 'cluster:release'))
    t.ok(old.rejections.some(({ reason }) => reason === 'another version'))
    t.strictSame([seed.peer.isComplete, seed.reports().length], [true, 1])
  })
}

t.test('an old peer gets the data, so that it does not overwrite it, and is reported even if it exits', async (t) => {
  const seed = await start(t, present)
  await seed.peer.joined()
  seed.peer.map('m').set('admins', ['ada'])
  const { peer: old } = await start(t, tooOld, seed)
  await old.joined()
  t.strictSame(old.map('m').get('admins'), ['ada'])
  await old.stop()
  await until(() => seed.reports().length > 0)
})

t.test('a peer that joins through the previous release stays incomplete until an old member leaves', async (t) => {
  const seed = await start(t, previous)
  const old = await start(t, tooOld, seed)
  await old.peer.joined()
  old.peer.map('m').set('kept', 1)
  await until(() => seed.peer.map('m').has('kept'))
  const { peer, reports } = await start(t, present, seed)
  await t.rejects(peer.joined(), { code: 'ERR_DENIED', message: /upgrade all peers to 2\.0\.0/ })
  t.strictSame([peer.isComplete, reports().length], [false, 1])
  const response = await fetch(`http://${peer.name}/readyz`)
  t.match([response.status, await response.text()], [503, /1\.9\.0 or earlier; upgrade all peers to 2\.0\.0/])
  await old.peer.stop()
  await until(() => peer.isComplete)
  await peer.joined()
  t.equal(peer.map('m').get('kept'), 1)
})

t.test('a network key with quotes or line breaks works in both directions with the previous release', async (t) => {
  const key = 'the key of this test'
  for (const [ours, theirs] of [
    [key, `"${key}"\r\n`],
    [`${key}\n`, key],
    [` ${key}\n\n`, ` ${key}\n\n`],
  ]) {
    const first = await start(t, previous, undefined, theirs)
    const middle = await start(t, present, first, ours)
    const last = await start(t, previous, middle, theirs)
    await until(() => [first, middle, last].every(({ peer }) => peer.livePeers().length === 2))
    t.strictSame([first.rejections, middle.rejections, last.rejections], [[], [], []])
  }
})
