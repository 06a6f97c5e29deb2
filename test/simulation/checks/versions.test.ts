import t from 'tap'
import { VersionsCheck } from '../../../simulation/checks/versions.js'
import { CheckHarness } from '../fixtures/harness.js'

function harness(): CheckHarness {
  const made = new CheckHarness((context) => new VersionsCheck(context))
  made.meets()
  return made
}

t.test('increasing versions cause no violation, and neither does a log reset or a new incarnation', async (t) => {
  const c = harness()
  for (const [incarnation, gcVersion, maxVersion] of [
    [1, 0, 1],
    [1, 0, 5],
    [1, 4, 2],
    [1, 4, 9],
    [2, 0, 1],
  ] as const) {
    c.observer.sees('peer1', { incarnation, gcVersion, maxVersion })
    c.hears(c.set('k', 'v'))
  }
  t.strictSame(c.found, [])
})

t.test('a decreasing version is a violation', async (t) => {
  for (const fallen of [{ maxVersion: 4 }, { gcVersion: 2 }, { incarnation: 1 }]) {
    const c = harness()
    c.observer.sees('peer1', { incarnation: 2, gcVersion: 3, maxVersion: 5 })
    c.hears(c.set('k', 'v'))
    c.observer.sees('peer1', fallen)
    c.hears(c.set('k', 'v'))
    t.strictSame(c.found, ['versions rise'], JSON.stringify(fallen))
  }
})

t.test("a log's version may reset after its writer is forgotten or its reader restarts", async (t) => {
  const c = harness()
  c.observer.sees('peer1', { maxVersion: 5 })
  c.hears(c.set('k', 'v'))
  c.hears({ kind: 'peer:forgotten', peer: 'peer1' })
  c.observer.sees('peer1', { maxVersion: 1 })
  c.hears(c.set('k', 'v'))
  c.observer.epoch++
  c.observer.sees('peer1', { maxVersion: 0 })
  c.hears(c.set('k', 'v'))
  t.strictSame(c.found, [])
})

t.test('it is a violation if a reader lacks a key from a log version that it has already reached', async (t) => {
  const c = harness()
  c.owner.sees('peer1', { maxVersion: 3 })
  c.owner.has('peer1', 'a', '1', 2)
  c.owner.has('peer1', 'b', '2', 3)
  c.observer.sees('peer1', { maxVersion: 2 })
  c.observer.has('peer1', 'a', '1', 2)
  c.sweeps()
  t.strictSame(c.found, [], 'the observer has not reached the version of b')
  c.observer.sees('peer1', { maxVersion: 3 })
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('no gaps'))
})

t.test("a reader whose version of a log is ahead of the writer's is a violation", async (t) => {
  const c = harness()
  c.owner.sees('peer1', { maxVersion: 3 })
  c.observer.sees('peer1', { maxVersion: 4 })
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('no gaps'))
})

t.test('a version that decreases without a notification is detected at the next step', async (t) => {
  const c = harness()
  c.observer.sees('peer1', { maxVersion: 3 })
  c.sweeps()
  for (let i = 0; i < 2; i++) c.checker.onStep(c.observer)
  t.strictSame(c.found, [])
  c.observer.sees('peer1', { maxVersion: 2 })
  for (let i = 0; i < 2; i++) c.checker.onStep(c.observer)
  t.ok(c.found.includes('versions rise'))
})
