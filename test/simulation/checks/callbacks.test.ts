import t from 'tap'
import { CallbacksCheck } from '../../../simulation/checks/callbacks.js'
import { CheckHarness, value } from '../fixtures/harness.js'

t.test('no violation is reported if reads match the change notifications', async (t) => {
  const c = new CheckHarness((context) => new CallbacksCheck(context))
  c.observer.has('peer1', 'k', '2')
  c.hears(c.set('k', '1'), c.set('k', '2'), c.deleted('gone'))
  t.strictSame(c.found, [], 'the second change replaced the first')
})

t.test('reading a different, missing or deleted value after a notification is a violation', async (t) => {
  const invariant = 'callbacks agree with what can be read'
  const c = new CheckHarness((context) => new CallbacksCheck(context))
  c.observer.has('peer1', 'k', 'other')
  c.hears(c.set('k', '1'))
  t.strictSame(c.found, [invariant])
  c.hears(c.set('none', '1'))
  t.strictSame(c.found, [invariant, invariant])
  c.hears(c.deleted('k'))
  t.strictSame(c.found, [invariant, invariant, invariant])
})

t.test('a notification for a value that its writer has already replaced is not a violation', async (t) => {
  const c = new CheckHarness((context) => new CallbacksCheck(context))
  c.meets()
  for (const text of ['1', '2']) c.wrote('k', text)
  c.observer.has('peer1', 'k', '2')
  c.hears(c.set('k', '1'))
  t.strictSame(c.found, [])
})

t.test('an expired value may be readable only if the owner has set it again', async (t) => {
  const isViolated = (...deadlinesMs: number[]): boolean => {
    const c = new CheckHarness((context) => new CallbacksCheck(context))
    c.meets()
    for (const deadlineMs of deadlinesMs) c.wrote('k', '1', deadlineMs)
    c.nowMs = 1_000
    c.observer.has('peer1', 'k', '1')
    c.hears({ kind: 'expired', peer: 'peer1', key: 'k', value: value('1'), deadline: 0 })
    return c.found.length > 0
  }
  t.notOk(isViolated(1_000, Infinity))
  t.ok(isViolated(1_000), 'not set again')
  t.ok(isViolated(Infinity, 1_000), 'the lasting value was the earlier one')
  t.ok(isViolated(5_000, Infinity), 'no TTL has expired')
})

t.test('a peer may set its own expired key again before the expiry notification', async (t) => {
  const c = new CheckHarness((context) => new CallbacksCheck(context))
  c.observer.has('peer0', 'k', 'new')
  c.hears({ kind: 'expired', peer: 'peer0', key: 'k', value: new Uint8Array(0), deadline: 0 })
  t.strictSame(c.found, [])
})

t.test('after a deletion, a key may be readable only with a value from a later incarnation', async (t) => {
  const isViolated = (text: string): boolean => {
    const c = new CheckHarness((context) => new CallbacksCheck(context))
    for (const incarnation of [1, 2, 3, 4]) {
      if (incarnation > 1) c.checker.onStart(c.owner, incarnation)
      c.wrote('k', `of ${incarnation}`)
    }
    c.meets(2)
    c.observer.has('peer1', 'k', text)
    c.hears(c.deleted('k'))
    return c.found.length > 0
  }
  t.strictSame(['of 1', 'of 2', 'of 3', 'of 4'].filter(isViolated), ['of 1', 'of 2'])
})
