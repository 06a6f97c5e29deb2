import { createHook } from 'node:async_hooks'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { FileInput, FileSync } from '../../lib/files/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { emptyFolder } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

/** Syncs `count` files between two directories, and returns the number of file system requests per file. */
async function requestsPerFile(t: Test, count: number): Promise<number> {
  const [from, to, peers] = [await emptyFolder(t), await emptyFolder(t), new Peers()]
  for (let i = 0; i < count; i++) writeFileSync(join(from, `file-${i}`), String(i))
  let [requests, written] = [0, 0]
  const hook = createHook({ init: (_, type) => void (type.startsWith('FSREQ') && requests++) }).enable()
  const syncs = [from, to].map((folder) => new FileSync(peers.add(folder).peer, folder, { settleMS: 20 }))
  syncs[1]?.on('written', () => written++)
  await until(() => written === count)
  await Promise.all(syncs.map((sync) => sync.close()))
  hook.disable()
  return requests / count
}

t.setTimeout(fileTimeoutMs)

t.test("file system requests per file don't grow with the size of the directory", async (t) => {
  const [few, many] = [await requestsPerFile(t, 20), await requestsPerFile(t, 200)]
  t.ok(many < 1.5 * few, `${many} requests for each of 200 files, ${few} for each of 20`)
})

t.test('detects a change even if the operating system dropped its event', async (t) => {
  const folder = await emptyFolder(t)
  const peer = new Peers().add('a')
  const input = await new FileInput(peer.peer, folder, { settleMS: 20 }).ready()
  // Overflows the inotify queue, which holds 16,384 events and merges only consecutive identical ones.
  for (let i = 0; i < 18_000; i++) writeFileSync(join(folder, `noise-${i % 2}`), 'x', { flag: 'a' })
  writeFileSync(join(folder, 'last'), 'x')
  await until(() => peer.keys().includes('file:last'))
  await input.close()
  t.equal(peer.keys().length, 3)
})
