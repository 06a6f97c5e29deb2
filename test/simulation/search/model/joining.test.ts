import t from 'tap'
import type { Fact } from '../../../../simulation/search/facts.js'
import { Model } from '../../../../simulation/search/model/model.js'
import type { Step } from '../../../../simulation/search/plan.js'
import { run } from '../../../../simulation/search/run.js'
import { plainWorld } from '../fixtures/world.js'

const world = plainWorld([])

/** Process 1 rejects process 2 and stops. After `ms`, process 3 starts with process 2 as its seed. */
async function joinAfterRejection(ms: number) {
  const start = (machine: number, seeds: number[]): Step => ({
    op: 'start',
    machine,
    seeds,
    profile: 0,
    listens: false,
  })
  const steps: Step[] = [
    { op: 'reject', machines: [0] },
    start(0, []),
    start(1, [0]),
    { op: 'wait', ms: 100 },
    { op: 'end', machine: 0, how: 'stop' },
    { op: 'heal' },
    { op: 'wait', ms },
    start(2, [1]),
  ]
  const facts: Fact[] = []
  const { findings } = await run({ world, steps }, { trace: (fact) => facts.push(fact) })
  return { facts, findings, joined: facts.find(({ is, by }) => is === 'joined' && by === 3) }
}

t.test('a peer may give up on a seed whose rejection is still in effect', async (t) => {
  const { findings, joined } = await joinAfterRejection(20_000)
  t.match(joined, { isComplete: false })
  t.strictSame(findings, [])
})

t.test('a peer must not give up on a seed whose rejection has expired', async (t) => {
  const { facts, findings, joined } = await joinAfterRejection(31_000)
  t.match(joined, { isComplete: true })
  t.strictSame(findings, [])

  const model = new Model(world, true)
  for (const fact of facts) model.take(fact === joined ? ({ ...fact, isComplete: false } as Fact) : fact)
  t.match(model.findings, [{ rule: 'founding', message: /^process 3 .* has given up without a fault/ }])
})
