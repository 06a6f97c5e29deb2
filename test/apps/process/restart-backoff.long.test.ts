/** Tests which startup failures an `AppSupervisor` retries. */
import { once } from 'node:events'
import { rm } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import { stub } from 'sinon'
import t, { type Test } from 'tap'
import { RestartBackoff } from '../../../lib/apps/process/restart-backoff.js'
import { until } from '../../fixtures/until.js'
import { writeFiles } from '../fixtures/hosts.js'
import { echo, order, running, slotFor } from '../fixtures/slots.js'

/** Skips the delays between retries, and records how long they would have been. */
function withoutPauses(t: Test) {
  const pauses: number[] = []
  const crashed = stub(RestartBackoff.prototype, 'recordCrash').callsFake(function (this: RestartBackoff, upMs) {
    pauses.push(crashed.wrappedMethod.call(this, upMs))
    return 1
  })
  t.teardown(() => crashed.restore())
  const rounds = (count: number): Promise<void> => {
    const total = pauses.length + count
    return until(() => pauses.length >= total)
  }
  return { pauses, rounds }
}

const locking = (then: string) => `require('fs').writeFileSync('../app.lock', '', { flag: 'wx' }); ${then}`

t.test('an app that failed to start because of a lock file is retried until the file is removed', async (t) => {
  const { pauses, rounds } = withoutPauses(t)
  const { slot, stands, ask, folder } = await slotFor(t, { 1: echo('1'), 2: locking(echo('2')) })
  await writeFiles(folder, { 'app.lock': '' })
  const [old, want] = [order({ hash: '1' }), order({ hash: '2' })]
  slot.applyCommand(old, { isChosen: true })
  await stands(running(old))
  slot.applyCommand(want, { isChosen: true })
  await rounds(9)
  t.equal(pauses.at(-1), 60_000)
  await rm(join(folder, 'app.lock'))
  await until(() => slot.standing.state === 'running')
  t.match(await ask(), { tag: '2' })
  pauses.length = 0
  slot.applyCommand(order({ hash: 'missing' }), { isChosen: true })
  await rounds(1)
  t.equal(pauses[0], 500, 'the next order starts with a short pause')
})

t.test('an app that failed to start because its port was in use is retried until the port is free', async (t) => {
  const third = createServer().listen(0, '127.0.0.1')
  await once(third, 'listening')
  const { port } = third.address() as AddressInfo
  const program = `require('net').createServer().listen(${port}, '127.0.0.1', () => { ${echo('1')} })`
  const { slot, stands, ask } = await slotFor(t, { 1: program })
  slot.applyCommand(order({ hash: '1' }), { isChosen: true })
  await stands(({ state }) => state === 'failed')
  third.close()
  await until(() => slot.standing.state === 'running')
  t.match(await ask(), { tag: '1' })
})

t.test('stops retrying a version if it throws another error after its lock conflict is resolved', async (t) => {
  const { rounds } = withoutPauses(t)
  const { slot, stands, standings, folder } = await slotFor(t, { 1: locking('throw new Error("bad")') })
  await writeFiles(folder, { 'app.lock': '' })
  slot.applyCommand(order({ hash: '1' }), { isChosen: true })
  await stands(({ state }) => state === 'failed')
  await rm(join(folder, 'app.lock'))
  await until(() => slot.standing.error?.includes('bad') === true)
  const count = standings.length
  await rounds(3)
  t.equal(standings.length, count)
})

t.test('the previous version keeps running while a new version is retried because of a lock conflict', async (t) => {
  const { rounds } = withoutPauses(t)
  const { slot, ask, folder, owner } = await slotFor(t, { 1: echo('1'), 2: locking(echo('2')) })
  owner.catalog.getRunHistory = () => [{ hash: '1', version: 1 }]
  await writeFiles(folder, { 'app.lock': '' })
  slot.applyCommand(order({ hash: '2' }), { isChosen: true })
  await rounds(1)
  const before = await ask()
  t.match(before, { tag: '1' })
  await rounds(3)
  t.strictSame(await ask(), before)
})
