import t from 'tap'
import { writeFiles } from '../fixtures/hosts.js'
import { echo, order, running, slotFor } from '../fixtures/slots.js'

t.test('applies only the latest of several desired states', async (t) => {
  const { slot, standings, stands, ask } = await slotFor(t, { 1: echo('1'), 2: echo('2'), 3: echo('3') })
  const wants = ['1', '2', '3'].map((hash) => order({ hash, version: Number(hash) }))
  for (const want of wants) slot.applyCommand(want, { isChosen: true })
  const [, , last = order()] = wants
  await stands(running(last))
  t.match(await ask(), { tag: '3' })
  t.strictSame(
    standings.filter(({ state }) => state === 'running').map(({ order: of }) => of),
    [last.order],
  )
  const halt = order({ run: false })
  slot.applyCommand(halt, { isChosen: false })
  t.equal(slot.standing.order, last.order, 'the order is not followed yet')
  await stands((at) => at.order === halt.order)
  t.match(slot.standing, { state: 'stopped' })
  t.equal(await ask(), undefined)
})

t.test("never reports the old version's status as the result of a new deploy", async (t) => {
  const { slot, standings, stands, ask } = await slotFor(t, { 1: echo('1'), 2: 'throw new Error("bad")' })
  const good = order({ hash: '1' })
  slot.applyCommand(good, { isChosen: true })
  await stands(running(good))
  const before = await ask()
  const bad = order({ hash: '2' })
  slot.applyCommand(bad, { isChosen: true })
  t.match(slot.standing, { order: bad.order, state: 'starting' })
  await stands(({ state }) => state === 'failed')
  t.match(slot.standing, { order: bad.order, error: /bad/, tried: true, version: 1 })
  t.match(await ask(), { pid: before?.pid }, 'it still runs')
  // Waits for this task to fail, which shows that the exit was detected. A task sent before then would also be lost.
  const lost = t.rejects(ask('say nothing'), { code: 'ERR_PEER_LOST' })
  process.kill(before?.pid as number, 'SIGKILL')
  await lost
  t.not((await ask())?.pid, before?.pid, 'and comes back after a crash')
  t.match(slot.standing, { order: bad.order, state: 'failed', error: /bad/ })
  t.notOk(standings.some(running(bad)))
})

t.test("a new desired state cancels a rollout that is still waiting for this peer's turn", async (t) => {
  const aborted: string[] = []
  const { slot, stands, ask } = await slotFor(
    t,
    { 1: echo('1'), 2: echo('2') },
    {
      waitForTurn: (_, want, signal) => {
        if (want.hash === '2') return Promise.resolve(false)
        return new Promise((_resolve, reject) =>
          signal.addEventListener('abort', () => {
            aborted.push(want.order)
            reject(signal.reason as Error)
          }),
        )
      },
    },
  )
  const [waits, goes] = [order({ hash: '1' }), order({ hash: '2' })]
  slot.applyCommand(waits, { isChosen: true })
  await stands(({ state }) => state === 'ready')
  slot.applyCommand(goes, { isChosen: true })
  await stands(running(goes))
  t.strictSame(aborted, [waits.order])
  t.match(await ask(), { tag: '2' })
})

t.test('retries a failed start if the same deploy has already started successfully on some peer', async (t) => {
  const program = `if (!require('node:fs').existsSync('ready')) throw new Error('not ready'); ${echo('1')}`
  const { slot, stands, ask, folder } = await slotFor(t, { 1: program }, { isProven: () => true })
  const want = order({ hash: '1' })
  slot.applyCommand(want, { isChosen: true })
  await stands(({ state }) => state === 'failed')
  await writeFiles(folder, { '1/ready': '' })
  await stands(running(want))
  t.match(await ask(), { tag: '1' })
})

t.test('ignores a duplicate desired state, and stops the app if this peer is no longer selected', async (t) => {
  const { slot, standings, stands, ask } = await slotFor(t, { 1: echo('1') })
  const want = order({ hash: '1' })
  slot.applyCommand(want, { isChosen: true })
  await stands(running(want))
  const count = standings.length
  slot.applyCommand({ ...want }, { isChosen: true })
  t.equal(standings.length, count)
  t.ok(slot.isInUse)
  t.equal(slot.archive, '1')
  slot.applyCommand(want, { isChosen: false })
  await stands(({ state }) => state === 'stopped')
  t.equal(await ask(), undefined)
  t.notOk(slot.isInUse)
  t.equal(slot.archive, undefined)
})
