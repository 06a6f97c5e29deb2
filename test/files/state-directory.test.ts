import { existsSync, mkdirSync, readdirSync, rmSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { FileSync } from '../../lib/files/index.js'
import { until } from '../fixtures/until.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

async function fixture(t: Test) {
  const [folder, stateDirectory, peers] = [await emptyFolder(t), join(await emptyFolder(t), 'state'), new Peers()]
  const [other, own, errors] = [peers.add('other'), peers.add('own'), [] as Error[]]
  const start = (options = {}) => {
    const sync = new FileSync(own.peer, folder, { stateDirectory, settleMS: 5, ...options })
    t.teardown(() => sync.close())
    return sync.on('error', (error) => errors.push(error)).ready()
  }
  /** Puts a file in the state directory's place, because modes don't stop root. */
  const block = (): void => {
    rmSync(stateDirectory, { recursive: true, force: true })
    writeFileSync(stateDirectory, '')
  }
  return { folder, stateDirectory, other, own, errors, start, block }
}

for (const trash of [true, false]) {
  t.test(`FileSync doesn't start with an unwritable state directory (trash: ${trash})`, async (t) => {
    const { folder, own, start, block } = await fixture(t)
    writeFileSync(join(folder, 'x'), '')
    block()
    await t.rejects(start({ trash }), { code: 'ERR_OPTION', message: /must be writable.*stateDirectory option/ })
    t.strictSame(own.keys(), [])
  })
}

t.test("a state directory inside a new synced directory doesn't affect that directory's mode", async (t) => {
  const parent = await emptyFolder(t)
  const [folder, plain] = [join(parent, 'new'), join(parent, 'plain')]
  mkdirSync(plain)
  const options = { stateDirectory: join(folder, 'state'), trash: false }
  await using _sync = await new FileSync(new Peers().add('a').peer, folder, options).ready()
  t.equal(statSync(folder).mode, statSync(plain).mode)
})

t.test('if the state directory becomes unwritable, a deletion leaves no copy and emits an error', async (t) => {
  const { folder, other, errors, start, block } = await fixture(t)
  other.set('file:x', { data: 'secret', time: 1 })
  const sync = await start()
  block()
  await captureWarnings(async () => {
    other.set('file:x', { deleted: true, time: Date.now() })
    await new Promise((resolve) => sync.once('removed', resolve))
  })
  t.strictSame(readdirSync(folder), [])
  t.match(errors, { length: 1, 0: { code: 'ERR_DENIED', message: /"x" are not kept/ } })
})

t.test('an edit that loses a conflict stays in place until the state directory is writable again', async (t) => {
  const { folder, stateDirectory, other, errors, start, block } = await fixture(t)
  writeFileSync(join(folder, 'x'), 'edit')
  await start()
  block()
  other.set('file:x', { deleted: true, time: Date.now() + 60_000, seen: { other: 1 } })
  await until(() => errors.length > 0)
  t.match(errors[0], { code: 'ERR_DENIED', message: /"x" is not synced until/ })
  t.strictSame(await filesOf(folder), { x: 'edit' })
  rmSync(stateDirectory)
  await until(() => errors.some((error) => 'path' in error))
  t.strictSame(readdirSync(folder), [])
  t.ok(Object.entries(await filesOf(stateDirectory)).some(([path, text]) => /conflicts/.test(path) && text === 'edit'))
})

t.test('moves the copies that 1.9.0 left in the synced directory, and keeps them if that fails', async (t) => {
  const { folder, stateDirectory, other, errors, start } = await fixture(t)
  other.set('file:gone', { deleted: true, time: Date.now() })
  await (await start()).close()
  const [journal] = readdirSync(stateDirectory)
  const [from, to] = [join(folder, '.telepathine-ledger-conflicts'), join(stateDirectory, `${journal}.conflicts`)]
  const copies = { 'AAAAAAAAAAAA-x.csv': '1', 'BBBBBBBBBBBB-x.csv': '2' }
  mkdirSync(from)
  for (const [name, text] of Object.entries(copies)) {
    writeFileSync(join(from, name), text)
    utimesSync(join(from, name), 5, 5)
  }

  writeFileSync(to, '')
  await (await start()).close()
  t.match(errors, { length: 1, 0: { code: 'ERR_DENIED', message: /cannot be moved/ } })
  t.strictSame(await filesOf(from), copies)

  rmSync(to)
  const warnings = await captureWarnings(async () => (await start()).close())
  t.match(warnings, [`were moved to ${to}`])
  t.notOk(existsSync(from))
  t.strictSame(Object.values(await filesOf(to)).sort(), ['1', '2'])
  for (const name of readdirSync(to)) t.equal(statSync(join(to, name)).mtimeMs, 5_000)
})
