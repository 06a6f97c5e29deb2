import t from 'tap'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

t.test('a "using" declaration removes handlers, subscriptions and presence entries when its block exits', async (t) => {
  const sim = new Simulation<{}>({ peers: 1 })
  const [a, b] = [sim.add(), sim.add()]
  const seen: unknown[] = []
  const write = async (value: number): Promise<void> => {
    b.say('event', value)
    b.set('key', value)
    await sim.run(2_000)
  }
  await sim.run(2_000)
  {
    using _heard = a.hear('event', (data) => seen.push(data))
    using _heardOnce = a.hearOnce('later', (data) => seen.push(data))
    using _known = a.know('key', (_, value) => seen.push(value))
    using _believed = a.believe('key')
    using _tracked = a.presence('users').track('anna')
    await write(1)
    t.equal(b.presence('users').get('anna').length, 1)
  }
  b.say('later', 2)
  await write(2)
  t.strictSame(seen, [1, 1])
  t.equal(a.get('key'), 1)
  t.equal(b.presence('users').get('anna').length, 0)
})

t.test('a "using" declaration withdraws a service, and "await using" also waits for its running calls', async (t) => {
  const sim = new Simulation<{}>({ peers: 1 })
  const peer = sim.add()
  const work = new Dispatcher(peer)
  await sim.run(100)
  {
    using _served = work.serve('quick', () => 1)
    t.equal(work.workers('quick').length, 1)
  }
  t.equal(work.workers('quick').length, 0)

  const order: string[] = []
  const slow = work.serve('slow', async () => {
    await new Promise<void>((resolve) => peer.after(500, resolve))
    order.push('finished')
  })
  const call = work.request('slow')
  await sim.run(100)
  const block = (async () => {
    await using _served = slow
  })().then(() => order.push('withdrawn'))
  await sim.run(1_000)
  await Promise.all([call, block])
  t.strictSame(order, ['finished', 'withdrawn'])
})

t.test('a "using" declaration aborts a lead() function at the end of its block', async (t) => {
  const sim = new Simulation<{}>({ peers: 1 })
  const work = new Dispatcher(sim.add(), { queue: await openQueue('memory:') })
  let signal: AbortSignal | undefined
  {
    using _led = work.lead('a', (hold) => new Promise((end) => (signal = hold.signal).addEventListener('abort', end)))
    await sim.run(1_000)
    t.equal(signal?.aborted, false)
  }
  await sim.run(100)
  t.equal(signal?.aborted, true)
})
