import t from 'tap'
import { EffectQueue } from '../../lib/gossip/effect-queue.js'
import { overrideChecks } from '../fixtures/checks.js'

t.test('take() returns each queued effect once, in the order they were added', async (t) => {
  const outbox = new EffectQueue()
  const [one, two] = [Uint8Array.of(1), Uint8Array.of(2, 3)]
  t.equal(outbox.send('news', 'a:1', 'datagram', [one, two]), 3)
  outbox.send('repair', 'b:1', 'stream', [two])
  outbox.notify({ kind: 'drain' })
  outbox.setConnectedPeers(['a:1'])
  outbox.setConnectedPeers(['b:1'])
  outbox.disconnect('c:1')
  t.same(outbox.take(), {
    sends: [
      { to: 'a:1', via: 'datagram', parts: [one, two], isRepair: false },
      { to: 'b:1', via: 'stream', parts: [two], isRepair: true },
    ],
    notices: [{ kind: 'drain' }],
    links: ['b:1'],
    drops: ['c:1'],
  })
  t.same(outbox.take(), { sends: [], notices: [], links: undefined, drops: [] })
})

t.test('sent messages are counted by traffic class, and take() does not reset the counts', async (t) => {
  const outbox = new EffectQueue()
  outbox.send('liveness', 'a:1', 'datagram', [new Uint8Array(10)])
  outbox.take()
  outbox.send('liveness', 'a:1', 'stream', [new Uint8Array(5)])
  t.same(outbox.sent, {
    news: { messages: 0, bytes: 0 },
    repair: { messages: 0, bytes: 0 },
    liveness: { messages: 2, bytes: 15 },
  })
})

t.test('pending delete events delay the joined event and later events about the same peer', async (t) => {
  overrideChecks(t, true, { sliceSteps: 1 })
  const effects = new EffectQueue()
  const drained = (): string[] => effects.take().notices.map((notice) => Object.values(notice).join(' '))
  effects.notifyDeleted('a:1', ['x', undefined, 'y'])
  effects.notify({ kind: 'peer:start', peer: 'a:1' })
  effects.notify({ kind: 'peer:stop', peer: 'b:1', reason: 'failed' })
  effects.notify({ kind: 'joined' })
  t.strictSame([drained(), effects.isEmpty], [['delete a:1 x', 'peer:stop b:1 failed'], false])
  effects.slices.runToCompletion()
  t.strictSame([drained(), effects.isEmpty], [['delete a:1 y', 'peer:start a:1', 'joined'], true])
})
