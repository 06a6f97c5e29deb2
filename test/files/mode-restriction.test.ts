import { chmodSync, mkdirSync, statSync, writeFileSync } from 'node:fs'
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
