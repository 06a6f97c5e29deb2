/** Tests when a new version of an app replaces the running one. */
import { once } from 'node:events'
import { rm, symlink } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { handoffTimeoutMs } from '../../../lib/apps/rollout/rollout.js'
import { parseDesiredState } from '../../../lib/apps/rollout/app-state.js'
import { clock } from '../fixtures/clock.js'
import { hosted, settled, writeFiles } from '../fixtures/hosts.js'
import { echo, order, running, slotFor } from '../fixtures/slots.js'

t.jobs = 3

const linuxOnly = { skip: process.platform !== 'linux' }

t.test('keeps the old version running if the new one crashes before it listens for messages', async (t) => {
  const late = 'setTimeout(() => { throw new Error("no database") }, 2500)'
  const { slot, stands, ask } = await slotFor(t, { 1: echo('1'), 2: late })
  const good = order({ hash: '1' })
  slot.applyCommand(good, { isChosen: true })
  await stands(running(good))
  slot.applyCommand(order({ hash: '2' }), { isChosen: true })
  await stands(({ state }) => state !== 'starting' && state !== 'ready')
  t.match(slot.standing, { state: 'failed', error: /no database/, version: 1 })
  t.match(await ask(), { tag: '1' })
})

t.test('a version that never accepts tasks replaces the old one after the handoff timeout', async (t) => {
  let waits = 0
  const hasty = Object.create(clock, {
    after: { value: (ms: number, run: () => void) => clock.after(ms === handoffTimeoutMs ? ++waits : ms, run) },
  }) as typeof clock
  const quiet = 'setInterval(() => {}, 1000)'
  const { slot, stands } = await slotFor(t, { 1: echo('1'), 2: quiet, 3: quiet }, { clock: hasty })
  for (const hash of ['1', '2', '3']) {
    const want = order({ hash })
    slot.applyCommand(want, { isChosen: true })
    await stands(running(want))
    t.equal(
      slot.standing.notice,
      hash === '2' ? 'it is not accepting tasks yet, unlike the previous version' : undefined,
    )
  }
  t.equal(waits, 1, 'a version that accepts no tasks is replaced immediately')
})

const open = 'setInterval(() => {}, 1000)'
const idle = `${open}; module.exports = (task) => task`

/**
 * A clock that expires the handoff timeout immediately, so that the supervisor doesn't wait for a new version to accept
 * tasks.
 */
const impatient: typeof clock = { ...clock, after: (ms, run) => clock.after(ms === handoffTimeoutMs ? 1 : ms, run) }

for (const [kind, file, program, error] of [
  ['an undeclared handler and a timer', 'w.cjs', idle, /add `export const telepathine/],
  ['a handler declaration but no function', 'w.cjs', `${open}; exports.telepathine = 'handler'`, /not a function/],
  [
    'a declared handler after an await that never settles',
    'w.mjs',
    `${open}; await new Promise(() => {}); export default () => 1; export const telepathine = 'handler'`,
    /top-level await/,
  ],
  ['an Express app', 'w.cjs', `${open}; module.exports = (request, response, next) => {}`, undefined],
  ['a top-level await that never settles', 'w.mjs', `${open}; await new Promise(() => {})`, undefined],
] as const) {
  t.test(`a new version with ${kind} ${error ? 'does not replace' : 'replaces'} one that accepts tasks`, async (t) => {
    const { slot, stands, ask, folder } = await slotFor(t, { 1: echo('1') }, { clock: impatient })
    await writeFiles(folder, { [`2/${file}`]: program })
    for (const hash of ['1', '2']) {
      slot.applyCommand(order({ hash }), { isChosen: true })
      await stands(({ state }) => state === 'running' || state === 'failed')
    }
    t.match(slot.standing, error ? { state: 'failed', error, version: 1 } : { state: 'running', version: 2 })
    if (error) t.match(await ask(), { tag: '1' })
  })
}

t.test('if nothing is running, a version that accepts no tasks fails only with replacesWorker set', async (t) => {
  const { slot, stands } = await slotFor(t, { 2: idle }, { clock: impatient, waitForTurn: async () => true })
  slot.applyCommand(order({ hash: '2', replacesWorker: true }), { isChosen: true })
  await stands(({ state }) => state === 'running' || state === 'failed')
  t.match(slot.standing, { state: 'failed', error: /`telepathine stop` before/ })
  const want = order({ hash: '2' })
  slot.applyCommand(want, { isChosen: true })
  await stands(running(want))
})

t.test('run() sets replacesWorker in the desired state only if the app is already accepting tasks', async (t) => {
  const a = await hosted(t)
  await writeFiles(a.folder, { 'apps/zoo/w.cjs': echo('1') })
  const start = async () => {
    await settled([a], 'zoo/w', a.host.run('zoo/w'), ({ state }) => state === 'running')
    return parseDesiredState(a.host.app('zoo/w')?.want, Date.now())?.replacesWorker
  }
  t.strictSame([await start(), await start()], [undefined, true])
  a.host.halt('zoo/w')
  t.equal(await start(), undefined)
})

t.test('replaces an app with a version that listens on the same port', async (t) => {
  const probe = createServer().listen(0, '127.0.0.1')
  await once(probe, 'listening')
  const { port } = probe.address() as AddressInfo
  await once(probe.close(), 'close')
  const serving = (tag: string) => `require('net').createServer().listen(${port}, '127.0.0.1', () => { ${echo(tag)} })`
  const { slot, stands, ask } = await slotFor(t, { 1: serving('1'), 2: serving('2') })
  for (const hash of ['1', '2']) {
    const want = order({ hash })
    slot.applyCommand(want, { isChosen: true })
    await stands(running(want))
    t.match(await ask(), { tag: hash })
  }
})

t.test("keeps the old version running if another program holds the new version's port", linuxOnly, async (t) => {
  const third = createServer().listen(0, '127.0.0.1')
  t.teardown(() => third.close())
  await once(third, 'listening')
  const { port } = third.address() as AddressInfo
  const listening = `require('net').createServer().listen(${port}, '127.0.0.1')`
  const logging = `${listening}.on('error', (error) => (console.error(error), process.exit(1)))`
  const { slot, stands, ask } = await slotFor(t, { 1: echo('1'), 2: listening, 3: logging })
  const good = order({ hash: '1' })
  slot.applyCommand(good, { isChosen: true })
  await stands(running(good))
  const before = await ask()
  for (const hash of ['2', '3']) {
    slot.applyCommand(order({ hash }), { isChosen: true })
    await stands(({ state }) => state === 'failed')
    t.strictSame(await ask(), before)
  }
})

t.test("the app's status has a notice if its exported function isn't being used as the handler", async (t) => {
  const { slot, stands } = await slotFor(t, { 1: 'module.exports = (n) => n; setInterval(() => {}, 1000)' })
  const want = order({ hash: '1' })
  slot.applyCommand(want, { isChosen: true })
  await stands(running(want))
  t.match(slot.standing, { error: undefined, notice: /telepathine = 'handler'/ })
})

for (const type of ['commonjs', 'module']) {
  t.test(`starting a running ${type} app again restarts it only if a dependency has changed`, async (t) => {
    const head = type === 'module' ? "import tag from 'tag/index.js'" : "const tag = require('tag')"
    const program = `${head}; process.on('message', () => process.send({ tag, pid: process.pid }))`
    const { slot, stands, ask, folder } = await slotFor(t, { own: program })
    const start = async (tag?: string) => {
      const text = `${type === 'module' ? 'export default' : 'module.exports ='} '${tag}'`
      const settings = JSON.stringify({ type })
      const files = {
        'package.json': settings,
        'node_modules/tag/package.json': settings,
        'node_modules/tag/index.js': text,
      }
      if (tag) await writeFiles(folder, files)
      const want = order()
      slot.applyCommand(want, { isChosen: true })
      await stands(running(want))
      return ask()
    }
    const first = await start('old')
    t.strictSame(await start(), first)
    t.match(await start('new'), { tag: 'new' })
  })
}

t.test('starting a running app again restarts it if a symlink to its modules has a new target', async (t) => {
  const { slot, stands, ask, folder } = await slotFor(t, { own: "module.exports = require('../current/tag.js')" })
  await writeFiles(folder, { 'a/tag.js': 'module.exports = () => ({ tag: "a" })' })
  await writeFiles(folder, { 'b/tag.js': 'module.exports = () => ({ tag: "b" })' })
  for (const tag of ['a', 'b']) {
    await rm(join(folder, 'current'), { force: true })
    await symlink(tag, join(folder, 'current'))
    const want = order()
    slot.applyCommand(want, { isChosen: true })
    await stands(running(want))
    t.match(await ask(), { tag })
  }
})
