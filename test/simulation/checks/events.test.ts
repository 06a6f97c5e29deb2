import t from 'tap'
import { EventsCheck } from '../../../simulation/checks/events.js'
import { Simulation } from '../../../simulation/index.js'
import { CheckHarness } from '../fixtures/harness.js'

function harness(...said: readonly string[]): CheckHarness {
  const made = new CheckHarness((context) => new EventsCheck(context))
  made.meets()
  made.hears({ kind: 'joined' })
  made.nowMs = 10
  for (const text of said) made.said('e', text)
  return made
}

t.test('events that arrive in order cause no violation, provided that gaps are reported as missed', async (t) => {
  const c = harness('1', '2', '3', '4')
  c.said('e', '5', 1_000)
  c.said('e', '6')
  c.hears(c.event('e', '1'))
  c.hears({ kind: 'missed', peer: 'peer1', count: 2 }, c.event('e', '4'))
  c.nowMs = 2_000
  c.hears({ kind: 'missed', peer: 'peer1', count: 1 })
  c.hears(c.event('e', '6'))
  t.strictSame(c.found, [])
})

t.test('a duplicate event is a violation', async (t) => {
  const c = harness('1', '2')
  c.hears(c.event('e', '1'), c.event('e', '2'), c.event('e', '1'))
  t.strictSame(c.found, ['events once and in order'])
})

t.test('out-of-order events are a violation', async (t) => {
  const c = harness('1', '2')
  c.hears({ kind: 'missed', peer: 'peer1', count: 1 }, c.event('e', '2'), c.event('e', '1'))
  t.strictSame(c.found, ['events once and in order'])
})

t.test('an event that was never published is a violation', async (t) => {
  const c = harness('1')
  c.hears(c.event('e', '2'))
  c.hears(c.event('f', '1'))
  t.strictSame(c.found, ['nothing made up', 'nothing made up'])
})

t.test('skipping an event without reporting it as missed is a violation', async (t) => {
  const c = harness('1', '2', '3')
  c.hears(c.event('e', '1'), c.event('e', '3'))
  t.strictSame(c.found, ['missed events are reported'])
})

t.test('an expired event must be reported as missed, unless its sender died', async (t) => {
  const found = (change: (c: CheckHarness) => void): string[] => {
    const c = harness()
    c.said('e', '1', 1_000)
    c.said('e', '2')
    c.nowMs = 2_000
    change(c)
    c.hears(c.event('e', '2'))
    return c.found
  }
  t.strictSame(
    found(() => {}),
    ['missed events are reported'],
  )
  t.strictSame(
    found((c) => c.checker.onEnd(c.owner, 'crashed')),
    [],
  )
})

t.test('a restarted peer may skip events that were published before it rejoined', async (t) => {
  const c = harness('1')
  c.observer.epoch++
  c.checker.onStart(c.observer, 11)
  c.meets()
  c.nowMs = 20
  c.said('e', '2')
  c.hears({ kind: 'joined' })
  c.nowMs = 30
  c.said('e', '3')
  c.hears(c.event('e', '3'))
  t.strictSame(c.found, [])
})

t.test('a reported gap in a series of identical events is not a violation', async (t) => {
  const c = harness('1', '1', '1', '2')
  c.hears({ kind: 'missed', peer: 'peer1', count: 2 }, c.event('e', '1'))
  c.hears(c.event('e', '2'))
  t.strictSame(c.found, [])
})

t.test('skipped events must be reported as missed, even if their sender was forgotten and rediscovered', async (t) => {
  const c = harness('1', '2', '3', '4')
  c.hears(c.event('e', '1'), { kind: 'peer:forgotten', peer: 'peer1' })
  c.meets()
  c.hears(c.event('e', '2'), { kind: 'peer:forgotten', peer: 'peer1' })
  t.strictSame(c.found, [])
  c.meets()
  c.hears(c.event('e', '4'))
  t.strictSame(c.found, ['missed events are reported'])
})

t.test("a new peer may miss earlier events that overflowed the sender's maxEventBytes limit", async (t) => {
  const sim = new Simulation({ peers: 1, options: { maxEventBytes: 100_000 } })
  await sim.run(2_000)
  for (let i = 0; i < 200; i++) sim.peers[0]!.say('e', `${i}`.padEnd(1_000))
  await sim.run(1_000)
  let heard = 0
  sim.add().hear('e', () => heard++)
  await sim.run(3_000)
  t.ok(heard > 0 && heard < 200)
  t.strictSame(sim.violations, [])
})

for (const isSilent of [false, true]) {
  t.test(`losing a sender's only event is ${isSilent ? 'a violation if silent' : 'OK if reported'}`, async (t) => {
    const sim = new Simulation({ peers: 2 })
    const member = sim.peers[1] as unknown as Record<'announce' | 'announceIn', (...args: string[]) => boolean>
    for (const method of isSilent ? (['announce', 'announceIn'] as const) : []) {
      const announce = member[method].bind(member)
      member[method] = (name, ...rest) => name.startsWith('events') || announce(name, ...rest)
    }
    await sim.run(3_000)
    sim.partition([1])
    sim.add().say('e', 1, 500)
    await sim.run(2_000)
    sim.heal()
    await sim.run(10_000)
    t.strictSame(
      sim.violations.map(({ invariant }) => invariant),
      isSilent ? ['missed events are reported'] : [],
    )
  })
}
