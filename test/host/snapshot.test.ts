import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Snapshot, type SnapshotContent } from '../../lib/host/snapshot.js'
import { World } from '../fixtures/world.js'

function snapshotIn(dir: string, current: () => SnapshotContent = () => ({ incarnation: 1, peers: [] })) {
  const world = new World()
  const file = join(dir, 'peer.json')
  const errors: Error[] = []
  return { world, file, errors, snapshot: new Snapshot(file, world.clock, current, (error) => errors.push(error)) }
}

t.test('load() returns the data that flush() wrote, and no temporary file is left', async (t) => {
  const dir = t.testdir()
  const memory = { incarnation: 1_800_000_000_000, peers: ['127.0.0.1:9000', '[::1]:9001'] }
  const { snapshot } = snapshotIn(dir, () => memory)
  await snapshot.flush()
  t.strictSame(await snapshot.load(), memory)
  t.strictSame(readdirSync(dir), ['peer.json'])
})

t.test('batches several changes into one write within 3 seconds', async (t) => {
  let writes = 0
  const { snapshot, world, file } = snapshotIn(t.testdir(), () => ({ incarnation: ++writes, peers: [] }))
  snapshot.scheduleWrite()
  snapshot.scheduleWrite()
  await world.run(100)
  snapshot.scheduleWrite()
  t.notOk(existsSync(file))
  await world.run(2_400)
  await snapshot.flush()
  t.equal(writes, 2, 'once for all changes, once for the flush')
})

t.test('a flush that overlaps another writes the latest content', async (t) => {
  let incarnation = 1
  const { snapshot } = snapshotIn(t.testdir(), () => ({ incarnation, peers: [] }))
  const first = snapshot.flush()
  incarnation = 2
  await Promise.all([first, snapshot.flush()])
  t.match(await snapshot.load(), { incarnation: 2 })
})

t.test('a missing, truncated or invalid file is treated as empty', async (t) => {
  const { snapshot, file, errors } = snapshotIn(t.testdir())
  const nothing = { incarnation: 0, peers: [] }
  t.strictSame(await snapshot.load(), nothing)
  const whole = JSON.stringify({ incarnation: 5, peers: ['127.0.0.1:9000'] })
  const garbage = [
    '',
    '\0\0\0',
    'null',
    '[]',
    '{}',
    '{"incarnation":1e300,"peers":[]}',
    '{"incarnation":"5","peers":[]}',
  ]
  for (const text of [whole.slice(0, -3), ...garbage]) {
    writeFileSync(file, text)
    t.strictSame(await snapshot.load(), nothing, JSON.stringify(text))
  }
  t.strictSame(errors, [])
})

t.test('invalid addresses in a file are skipped, and at most 64 are written', async (t) => {
  const many = Array.from({ length: 100 }, (_, i) => `10.0.0.1:${i + 1}`)
  const { snapshot, file } = snapshotIn(t.testdir(), () => ({ incarnation: 1, peers: many }))
  writeFileSync(file, JSON.stringify({ incarnation: 5, peers: ['x', null, '127.0.0.1:9000', ':0'] }))
  t.strictSame(await snapshot.load(), { incarnation: 5, peers: ['127.0.0.1:9000'] })
  await snapshot.flush()
  t.equal((JSON.parse(readFileSync(file, 'utf8')) as SnapshotContent).peers.length, 64)
})

t.test('a failed write is reported once, and later writes succeed again', async (t) => {
  const dir = t.testdir()
  const { snapshot, file, errors } = snapshotIn(join(dir, 'missing'))
  await snapshot.flush()
  t.match(errors, [{ code: 'ENOENT' }])
  mkdirSync(join(dir, 'missing'))
  await snapshot.flush()
  t.ok(existsSync(file))
  t.equal(errors.length, 1)
})
