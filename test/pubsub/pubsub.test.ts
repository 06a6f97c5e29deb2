import { AsyncLocalStorage } from 'node:async_hooks'
import t from 'tap'
import type { Telepathine, TelepathineOptions } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { pubsub } from '../../lib/pubsub/index.js'
import { Simulation } from '../../simulation/index.js'
import { long } from '../fixtures/long.js'
import { captureWarnings } from '../fixtures/warnings.js'

async function cluster(options: TelepathineOptions = {}) {
  const sim = new Simulation({ peers: 3, options })
  await sim.run(5_000)
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  return { sim, a, b }
}

function messagesOf(peer: Telepathine, channel: string): unknown[] {
  const messages: unknown[] = []
  pubsub(peer).subscribe(channel, (message) => messages.push(message))
  return messages
}

t.test('publish() delivers a copy of the message locally and to current peers, but not to later joiners', async (t) => {
  const { sim, a, b } = await cluster()
  const [own, other] = [messagesOf(a, 'c'), messagesOf(b, 'c')]
  const message = { bytes: Buffer.from('tea') }
  const sent = [pubsub(a).publish('c', message), pubsub(a).publish('c', 'overwrites the encoder')]
  message.bytes.fill(0)
  t.strictSame(own, [], 'no listener runs within publish')
  await Promise.all(sent)
  t.strictSame(own, [{ bytes: Buffer.from('tea') }, 'overwrites the encoder'])
  await sim.run(1_000)
  const late = messagesOf(sim.add(), 'c')
  await sim.run(5_000)
  t.strictSame([other, late], [own, []])
})

t.test('channel names are matched literally, without wildcards', async (t) => {
  const { sim, a, b } = await cluster()
  const names = ['*', '**', 'a', 'a:*', 'a:b', '**:**', ':', '__proto__', '\0a']
  const seen = [a, b].map((peer) => names.map((name) => messagesOf(peer, name)))
  for (const name of names) await pubsub(a).publish(name, name)
  await sim.run(1_000)
  for (const each of seen)
    t.strictSame(
      each,
      names.map((name) => [name]),
    )
})

t.test('a subscriber that unsubscribes, throws or enters an async context does not affect the others', async (t) => {
  const { sim, a, b } = await cluster()
  const tenant = new AsyncLocalStorage<string>()
  t.teardown(() => tenant.disable())
  const seen: unknown[] = []
  for (const peer of [a, b]) {
    peer.on('error', ({ message }) => seen.push(message))
    const off = pubsub(peer).subscribe('c', () => {
      off()
      tenant.enterWith('first')
      throw new Error('no')
    })
    pubsub(peer).subscribe('c', (message) => seen.push(tenant.getStore() ?? message))
  }
  await tenant.run('publisher', () => Promise.all([1, 2].map((n) => pubsub(a).publish('c', n))))
  await sim.run(1_000)
  t.strictSame(seen, ['no', 1, 2, 'no', 1, 2])
})

t.test('a listener that subscribes again gets the messages in flight, also from its own process', async (t) => {
  const { sim, a, b } = await cluster()
  const seen = [a, b].map((peer) => {
    const messages: unknown[] = []
    const subscribeOnce = () => {
      const unsubscribe = pubsub(peer).subscribe('c', (message) => {
        messages.push(message)
        unsubscribe()
        subscribeOnce()
      })
    }
    subscribeOnce()
    return messages
  })
  const sent = [1, 2, 3].map((message) => pubsub(a).publish('c', message))
  await Promise.all([...sent, sim.run(1_000)])
  for (const messages of seen) t.strictSame(messages, [1, 2, 3])
})

t.test('a message reaches a listener that subscribes between publish() and its delivery', async (t) => {
  const { sim, a, b } = await cluster()
  const sent = pubsub(a).publish('c', 1)
  const seen = [a, b].map((peer) => messagesOf(peer, 'c'))
  await Promise.all([sent, sim.run(1_000)])
  t.strictSame(seen, [[1], [1]])
})

t.test('a message is not delivered to any subscriber if publish() rejects', async (t) => {
  const { sim, a } = await cluster()
  const own = messagesOf(a, 'c')
  t.throws(() => pubsub(a).subscribe('c', undefined as never), { code: 'ERR_OPTION' })
  await t.rejects(pubsub(a).publish(''), { code: 'ERR_KEY', message: /^channel must be/ })
  await t.rejects(pubsub(a).publish('c', Symbol()), { code: 'ERR_VALUE' })
  await t.rejects(pubsub(a).publish('c', Buffer.alloc(20 << 20)), { code: 'ERR_TOO_LARGE' })
  await a.stop()
  await t.rejects(pubsub(a).publish('c'), { code: 'ERR_STOPPED' })
  await sim.run(100)
  t.strictSame(own, [])
})

long('the ERR_OVERLOAD error suggests awaiting each publish(), and doing so avoids the overload', async (t) => {
  const { sim, a } = await cluster()
  const publish = () => pubsub(a).publish('c', Buffer.alloc(1_000_000))
  const burst = t.rejects(Promise.all(Array.from({ length: 100 }, publish)), {
    code: 'ERR_OVERLOAD',
    message: /await each publish\(\)/,
  })
  await sim.run(1_000)
  await burst
  let published = 0
  const loop = async () => {
    for (; published < 100; published++) await publish()
  }
  await Promise.all([loop(), sim.run(5_000)])
  t.equal(published, 100)
})

t.test('publish() resolves with a warning if the message cannot be sent within 5 s', async (t) => {
  const { sim, a } = await cluster()
  getPeerPort(a).trackUnsentEvents = () => () => true
  let isResolved = false
  const warnings = await captureWarnings(async () => {
    void pubsub(a)
      .publish('c')
      .then(() => (isResolved = true))
    await sim.run(4_900)
    t.notOk(isResolved)
    await sim.run(200)
  })
  t.ok(isResolved)
  t.match(warnings, [/has not sent a published message to all peers within 5000 ms/])
})

t.test('onGap() fires when the subscriber forgets a publisher that crashed during a partition', async (t) => {
  const { sim, a, b } = await cluster({ forgetAfterMS: 60_000 })
  let [gaps, gapsBefore] = [0, -1]
  pubsub(b).onGap(() => gaps++)
  b.on('peer:forgotten', () => (gapsBefore = gaps))
  sim.partition([0])
  await sim.run(15_000)
  await pubsub(a).publish('c')
  sim.crash(0)
  sim.heal()
  await sim.run(60_000)
  t.equal(gaps, gapsBefore + 1)
})

for (const absence of ['pause', 'partition']) {
  for (const sender of ['stays', 'restarts', 'is new', 'joins and leaves']) {
    t.test(`the onGap() listener is called after a subscriber's ${absence} if the publisher ${sender}`, async (t) => {
      const { sim, a, b } = await cluster()
      let gaps = 0
      pubsub(b).onGap(() => gaps++)
      pubsub(b).onGap(() => t.fail('a removed listener ran'))()
      await pubsub(a).publish('c')
      await sim.run(5_000)
      t.equal(gaps, 0, 'a healthy cluster has no gaps')
      if (absence === 'pause') sim.pause(1, 60_000)
      const peer = sender === 'stays' || sender === 'restarts' ? a : sim.add()
      if (absence === 'partition') sim.partition([1], peer === a ? [0, 2] : [0, 2, 3])
      await sim.run(14_000)
      await pubsub(peer).publish('c')
      if (sender === 'restarts' || sender === 'joins and leaves') await peer.stop()
      if (sender === 'restarts') sim.restart(0)
      await sim.run(30_000)
      gaps = 0
      sim.heal()
      await sim.run(40_000)
      t.ok(gaps > 0)
    })
  }
}

t.test("rejects other libraries' trailing arguments, and works as the callback of an array method", async (t) => {
  const { sim, a, b } = await cluster()
  const messages = messagesOf(b, 'c')
  const channels = pubsub(a)
  const publish: (...args: unknown[]) => Promise<void> = channels.publish.bind(channels, 'c')
  const error = { code: 'ERR_OPTION', message: /extra argument/ }
  for (const extra of [2, { ttl: 5 }, () => undefined]) await t.rejects(publish(1, extra), error)
  t.throws(() => Reflect.apply(channels.subscribe, channels, ['c', () => undefined, { once: true }]), error)
  t.throws(() => Reflect.apply(pubsub, undefined, [a, { prefix: 'shop:' }]), error)
  t.equal([a].map(pubsub)[0], channels)
  await Promise.all([...['x', 'y'].map(publish), sim.run(1_000)])
  t.strictSame(messages, ['x', 'y'])
})
