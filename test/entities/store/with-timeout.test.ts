import t from 'tap'
import { withTimeout } from '../../../lib/entities/store/with-timeout.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { EngineValues } from '../../../lib/queue/engine.js'
import { Crew } from '../../work/fixtures/crew.js'

/** Creates a fake engine with a one-second timeout. Each call responds after the number of ms given as its key. */
async function engine() {
  const crew = await Crew.of(1)
  const get = (_: string, key: string) => crew.sleep(0, Number(key))
  const values = withTimeout({ get } as unknown as EngineValues, getPeerPort(crew.peer(0)).clock, 1_000)
  return { crew, get: (ms: number, group = 'states') => crew.watch(values.get(group, String(ms))) }
}

t.test('a call does not time out while the engine keeps responding to earlier calls', async (t) => {
  const { crew, get } = await engine()
  const calls = [900, 1_800, 2_700, 3_600].map((ms) => get(ms))
  await crew.sim.run(4_000)
  t.ok(calls.every(({ isSettled, error }) => isSettled && error === undefined))
})

t.test('the oldest pending call times out even if the engine responds to later calls', async (t) => {
  const { crew, get } = await engine()
  const [, lost, , lease] = [get(500), get(60_000), get(1_200), get(60_000, 'type/leases')]
  await crew.sim.run(1_100)
  const later = get(60_000)
  await crew.sim.run(2_000)
  t.match(
    [lost, lease, later].map(({ error, tookMs }) => [error?.code, Math.round(tookMs / 100)]),
    [
      ['ERR_QUEUE', 15],
      ['ERR_QUEUE', 10],
      ['ERR_QUEUE', 10],
    ],
  )
})
