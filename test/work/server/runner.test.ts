import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import t from 'tap'
import { TelepathineError } from '../../../lib/index.js'
import { Crew } from '../fixtures/crew.js'

t.test("a call's result is not corrupted when a tracing channel subscriber calls peer.set()", async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('role', () => 'guest')
  await crew.sim.run(100)
  const publish = (): void => void crew.sim.peers[1]?.set('served', 'admin')
  subscribe('tracing:telepathine:serve:asyncEnd', publish)
  t.teardown(() => void unsubscribe('tracing:telepathine:serve:asyncEnd', publish))
  t.equal(await crew.value(crew.work(0).request('role', 'dora')), 'guest')
  t.equal(crew.sim.peers[1]?.get('served'), 'admin')
})

for (const options of [{}, { idempotent: true }, { select: { key: 'k' } }]) {
  t.test(`a stream with ${JSON.stringify(options)} is retried only before its first value`, async (t) => {
    const crew = await Crew.of(3)
    let runs = 0
    for (const index of [1, 2])
      crew.work(index).serve('rows', function* (failsAfter: number) {
        const run = ++runs
        for (let row = 0; row < 3; row++) {
          if (run === 1 && row === failsAfter) throw new TelepathineError('ERR_DRAINING', 'leaving')
          yield `${run}.${row}`
        }
      })
    await crew.sim.run(1_000)
    const rows: unknown[] = []
    const read = async (failsAfter: number) => {
      runs = rows.length = 0
      for await (const row of crew.work(0).stream('rows', failsAfter, options)) rows.push(row)
    }
    await crew.value(read(0))
    t.strictSame(rows, ['2.0', '2.1', '2.2'])
    t.match(await crew.error(read(2)), { code: 'ERR_PEER_LOST', maybeExecuted: true })
    t.strictSame([rows, runs], [['1.0', '1.1'], 1])
  })
}
