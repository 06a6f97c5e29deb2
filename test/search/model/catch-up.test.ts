import t from 'tap'
import type { Fact } from '../facts.js'
import { SearchModel } from './model.js'
import type { Command, Step } from '../plan.js'
import { run } from '../run.js'
import { plainWorld } from '../fixtures/world.js'

const world = plainWorld(['keys', 'events', 'maps'])

/** Writes ten values, each of which the model treats as 10,000 bytes, including overhead. */
const writing = { shape: 'bytes', size: 9_936, count: 10, heedsDrain: false } as const
const commands = {
  keys: { op: 'set', space: 'keys', key: 'a', ...writing },
  maps: { op: 'set', space: 'maps', key: 'a', ...writing },
  events: { op: 'say', ...writing, durationMS: 600_000, newcomers: true, buffer: false },
} as const satisfies Record<string, Command>

/** Records a run in which process 1 writes and process 2 reads, with one of their links limited to 50 kB/s. */
async function factsOf(command: Command, way: 'send' | 'receive' = 'receive', ...more: Step[]): Promise<Fact[]> {
  const facts: Fact[] = []
  const steps: Step[] = [
    ...[0, 1].map((machine): Step => ({ op: 'start', machine, seeds: [0], profile: 0, listens: false })),
    { op: 'settle' },
    { op: 'throttle', machines: [way === 'send' ? 0 : 1], bandwidth: { [`${way}BytesPerSecond`]: 50_000 } },
    { op: 'run', machine: 0, command },
    ...more,
    { op: 'catchUp' },
  ]
  const { findings } = await run({ world, steps }, { trace: (fact) => facts.push(fact) })
  if (findings.length > 0) throw new Error(findings[0]?.message)
  return facts
}

/**
 * Replays a run into a new model, up to the first time that the peers' state was polled. Then repeats the same poll
 * results `ms` later, as if replication had stalled.
 */
function stuckFor(ms: number, facts: readonly Fact[], isExact = true): SearchModel {
  const start = facts.slice(0, facts.findIndex(({ is }) => is === 'compared') + 1)
  const poll = start.filter(({ is }) => is === 'polled' || is === 'compared')
  const model = new SearchModel(world, isExact)
  for (const fact of [...start, ...poll.map((each) => ({ ...each, at: each.at + ms }))]) model.onFact(fact)
  return model
}

for (const [name, command] of Object.entries(commands)) {
  for (const way of ['send', 'receive'] as const) {
    t.test(`a reader must catch up within six times the transfer time plus 15 s: ${name}, ${way} limit`, async (t) => {
      const facts = await factsOf(command, way)
      const [early, late] = [stuckFor(26_999, facts), stuckFor(27_001, facts)]
      t.strictSame([early.findings, early.isCatchingUp], [[], true])
      t.match(late.findings, [{ rule: 'catchUp', message: /^process 2 .* lacks 100000 bytes of process 1 .* 2000 ms/ }])
    })
  }
}

t.test('an event that is reported as missed is no longer expected to arrive', async (t) => {
  const facts = (await factsOf(commands.events)).flatMap((fact): Fact[] =>
    fact.is === 'said' ? [fact, { at: fact.at, by: 2, is: 'missed', peer: '10.0.0.0:9000', count: 1 }] : [fact],
  )
  t.strictSame(stuckFor(60_000, facts).findings, [])
})

t.test('the catch-up deadline is waived for real processes and partitions', async (t) => {
  const facts = await factsOf(commands.keys)
  const parted = await factsOf(commands.keys, 'receive', { op: 'partition', machines: [0] })
  for (const model of [stuckFor(60_000, facts, false), stuckFor(60_000, parted)]) {
    t.strictSame([model.findings, model.excused.catchUp], [[], 1])
  }
})

t.test("a low-bandwidth link doesn't excuse declaring a running peer dead", async (t) => {
  const facts = await factsOf(commands.keys)
  const planted = facts.flatMap((fact): Fact[] => {
    const death = { at: fact.at, by: 2, is: 'peer:stop', peer: '10.0.0.0:9000', reason: 'failed' } as const
    return fact.is === 'throttled' ? [fact, death] : [fact]
  })
  t.strictSame(
    stuckFor(0, planted).findings.map(({ rule }) => rule),
    ['falseDeath'],
  )
})
