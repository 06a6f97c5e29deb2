import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { FileInput, FileOutput } from '../../../lib/files/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { isAlive } from '../../cli/fixtures/demo.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { served } from '../../http/fixtures/ask.js'
import { tempFolder } from '../../apps/fixtures/archive.js'
import { hosted, writeFiles } from '../../apps/fixtures/hosts.js'

t.setTimeout(fileTimeoutMs)

const prelude = `
  const fs = require('node:fs')
  const note = (line) => fs.appendFileSync('notes', line + '\\n')
  const block = () => { while (!fs.existsSync('go')) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5) }
`

/**
 * Starts a peer with one worker app. The app's code can call `note()` to record a line, and `block()` to block its
 * event loop until the test calls `release()`.
 */
async function withApp(t: Test, program: string) {
  const { peer, host, folder } = await hosted(t)
  const app = join(folder, 'apps/zoo')
  await writeFiles(app, { 'w.cjs': prelude + program, notes: '' })
  const work = new Dispatcher(peer)
  host.run('zoo/w')
  await work.waitFor('apps/zoo/w')
  return {
    peer,
    work,
    host,
    ask: (input: unknown) => work.request('apps/zoo/w', input).catch(() => 'failed'),
    notes: () => readFileSync(join(app, 'notes'), 'utf8').split('\n').slice(0, -1),
    release: () => writeFiles(app, { go: '' }),
    losses: () => [...getPeerPort(peer).problems.losses.values()].map(({ what, count }) => [what, count]),
  }
}

t.test('a worker app finishes its task within the grace period and then exits', async (t) => {
  const { peer, ask, notes, release, losses } = await withApp(
    t,
    `module.exports = () => (note(process.pid), block(), 'done')`,
  )
  const answer = ask(1)
  await until(() => notes().length === 1)
  const stopped = peer.stop({ grace: 20_000 })
  await until(() => getPeerPort(peer).shutdown.isStoppingLayers)
  await Promise.all([release(), stopped])
  t.strictSame([await answer, losses(), isAlive(Number(notes()[0]))], ['done', [], false])
})

for (const first of ['peer', 'host']) {
  t.test(`a second stop() does not abort the task that ${first}.stop() is waiting for`, async (t) => {
    const slow = `module.exports = () => (note('begun'), block(), new Promise((r) => setTimeout(r, 100, 'done')))`
    const { peer, host, ask, notes, release } = await withApp(t, slow)
    const answer = ask(1)
    await until(() => notes().length === 1)
    const grace = 20_000
    const stops = first === 'peer' ? [peer.stop({ grace }), host.stop()] : [host.stop({ grace }), peer.stop()]
    await Promise.all([release(), ...stops])
    t.equal(await answer, 'done')
  })
}

const programs = {
  handler: `module.exports = ({ id }) => (note(id), block(), id)`,
  listener: `process.on('message', ({ id }) => (note(id), block(), process.send(id)))`,
}
for (const [kind, program] of Object.entries(programs)) {
  t.test(`a worker app's CPU-bound ${kind} starts no task after the grace period, but can clean up`, async (t) => {
    const cleanUp = `process.on('SIGTERM', () => (note('clean'), process.exit()))`
    const { peer, work, ask, notes, release, losses } = await withApp(t, `${cleanUp}\n${program}`)
    // The large tasks fill the IPC channel, so their cancellations are queued behind them.
    const answers = Promise.all([1, 2, 3, 4, 5, 6].map((id) => ask({ id, padding: 'x'.repeat(200_000) })))
    await until(() => notes().length === 1 && work.stats.inflight === 6)
    await captureWarnings(() => Promise.all([peer.stop({ grace: 50 }), answers.then(release)]))
    t.strictSame([notes(), losses()], [['1', 'clean'], [['calls', 6]]])
  })
}

for (const timeoutMS of [1, 1_000]) {
  t.test(`a blocked worker app has exited by the time stop({ timeoutMS: ${timeoutMS} }) resolves`, async (t) => {
    const { peer, ask, notes } = await withApp(t, `module.exports = () => (note(process.pid), block())`)
    const answer = ask(1)
    await until(() => notes().length === 1)
    await captureWarnings(() => peer.stop({ grace: 50, timeoutMS }))
    t.notOk(isAlive(Number(notes()[0])))
    t.equal(await answer, 'failed')
  })
}

t.test('stop() with a grace period replicates a file that was written just before the shutdown', async (t) => {
  const [from, to] = [await tempFolder(t), await tempFolder(t)]
  const sender = await served(t)
  const receiver = await served(t, {}, [sender.name])
  await writeFiles(from, { first: '1' })
  const shares = [new FileInput(sender, from), new FileOutput(receiver, to)]
  t.teardown(() => Promise.all(shares.map((share) => share.close())))
  await until(() => existsSync(join(to, 'first')))
  await writeFiles(from, { last: '2' })
  t.strictSame(await captureWarnings(() => sender.stop({ grace: 5_000 })), [])
  await until(() => existsSync(join(to, 'last')))
  t.equal(readFileSync(join(to, 'last'), 'utf8'), '2')
})
