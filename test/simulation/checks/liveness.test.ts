import t from 'tap'
import { LivenessCheck } from '../../../simulation/checks/liveness.js'
import { CheckHarness } from '../fixtures/harness.js'

const start = { kind: 'peer:start', peer: 'peer1' } as const
const failed = { kind: 'peer:stop', peer: 'peer1', reason: 'failed' } as const
const left = { kind: 'peer:stop', peer: 'peer1', reason: 'left' } as const

function harness(): CheckHarness {
  const made = new CheckHarness((context) => new LivenessCheck(context))
  made.meets()
  return made
}

t.test('a peer that fails and then recovers is not a violation', async (t) => {
  const c = harness()
  c.hears(failed, start)
  t.strictSame(c.found, [])
})

t.test('a peer may fail, recover and fail again in one batch of notifications', async (t) => {
  const c = harness()
  c.observer.sees(c.owner.name, { state: 'dead', beat: 9 })
  c.hears(failed, start, failed)
  t.strictSame(c.found, [])
  c.hears(start)
  t.strictSame(c.found, ['the dead stay dead'])
})

t.test('a dead peer that returns without a newer heartbeat is a violation', async (t) => {
  const c = harness()
  c.observer.sees(c.owner.name, { state: 'dead', beat: 7 })
  c.hears(failed)
  c.observer.sees(c.owner.name, { state: 'alive', beat: 8 })
  c.hears(start)
  t.strictSame(c.found, [])
  c.observer.sees(c.owner.name, { state: 'dead', beat: 9 })
  c.hears(failed)
  c.observer.sees(c.owner.name, { state: 'alive', beat: 9 })
  c.hears(start)
  t.strictSame(c.found, ['the dead stay dead'])
})

t.test('a peer that left and returns without a new incarnation is a violation', async (t) => {
  const c = harness()
  c.checker.onEnd(c.owner, 'left')
  c.hears(left)
  c.hears(start)
  t.strictSame(c.found, ['left stays left'])
  const again = harness()
  again.checker.onEnd(again.owner, 'left')
  again.hears(left)
  again.checker.onStart(again.owner, 2)
  again.meets(2)
  t.strictSame(again.found, [], 'a new incarnation may return')
})

t.test('reporting that a peer has left when it never did is a violation', async (t) => {
  const c = harness()
  c.hears(left)
  t.strictSame(c.found, ['nothing made up'])
})

t.test('a crashed peer that appears alive long after its last message is a violation', async (t) => {
  const c = harness()
  c.checker.onEnd(c.owner, 'crashed')
  c.hears(failed)
  c.nowMs = 1_000
  c.hears(start)
  t.strictSame(c.found, [], 'a delayed message may still make it look alive')
  c.hears(failed)
  c.nowMs = 100_000
  c.hears(start)
  t.strictSame(c.found, ['the dead stay dead'])
})

t.test('a replayed message may make a crashed peer appear alive, but only soon after the replay', async (t) => {
  const c = harness()
  c.checker.onEnd(c.owner, 'crashed')
  c.hears(failed)
  c.nowMs = c.checker.truth.lastReplayAtMs = 100_000
  c.hears(start)
  t.strictSame(c.found, [])
  c.hears(failed)
  c.nowMs = 200_000
  c.hears(start)
  t.strictSame(c.found, ['the dead stay dead'])
})

t.test('two consecutive peer:start or peer:stop events for the same peer are a violation', async (t) => {
  const c = harness()
  c.hears(start)
  c.hears(failed, failed)
  t.strictSame(c.found, ['starts and stops alternate', 'starts and stops alternate'])
})
