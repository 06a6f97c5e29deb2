/**
 * Checks that user code never runs in the async context of an unrelated request. Each `tenant.run` simulates a separate
 * request.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../lib/common/time/clock.js'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { FileInput, FileOutput } from '../../lib/files/index.js'
import { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { pubsub } from '../../lib/pubsub/index.js'
import { Servent } from '../../lib/servent/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { hosted, writeFiles } from '../apps/fixtures/hosts.js'
import { on, serve } from '../netcluster/fixtures/channels.js'
import { cluster, type Member } from '../socketio/fixtures/cluster.js'
import { until } from '../fixtures/until.js'
import { folder } from '../work/fixtures/queued.js'

const tenant = new AsyncLocalStorage<string>()

/** Creates callbacks that record a leak if they run with an AsyncLocalStorage store set. */
class Sightings {
  readonly leaks: string[] = []
  readonly #missing = new Set<string>()

  of(name: string): () => void {
    this.#missing.add(name)
    return () => {
      this.#missing.delete(name)
      if (tenant.getStore() !== undefined) this.leaks.push(`${name} ran as ${tenant.getStore()}`)
    }
  }

  /** Like `of`, but the callback then enters a store, which no other callback may see. */
  entering(name: string): () => void {
    const see = this.of(name)
    return () => {
      see()
      tenant.enterWith(name)
    }
  }

  /** Resolves when the signal aborts, and records a leak if the abort listener runs with a store set. */
  aborted(name: string, signal: AbortSignal): Promise<void> {
    const see = this.of(name)
    return new Promise((resolve) => signal.addEventListener('abort', () => resolve(see())))
  }

  /** Waits until every callback has run, then asserts that no context has leaked. */
  async check(t: Test): Promise<void> {
    await until(() => this.#missing.size === 0).catch(() => t.fail(`never ran: ${[...this.#missing].join(', ')}`))
    t.strictSame(this.leaks, [])
  }
}

function started(t: Test, ...seeds: string[]): Promise<Telepathine> {
  const peer = new Telepathine(0, seeds)
  t.teardown(() => peer.stop())
  return tenant.run('starter', () => peer.start().joined())
}

t.test('listeners do not inherit the async context of the request that started the peer or made a write', async (t) => {
  const seen = new Sightings()
  const a = await started(t)
  for (const event of ['peer:new', 'peer:start', 'peer:stop', 'set', 'key:expired']) a.on(event, seen.of(event))
  const b = await started(t, a.name)
  a.know('key', seen.of('know'))
  a.hear('event', seen.of('hear'))
  for (const [name, peer] of Object.entries({ a, b })) {
    peer.map('m').on('change', seen.of(`map of ${name}`))
    peer.counter('c').on('change', seen.of(`counter of ${name}`))
    peer.presence('p').on('join', seen.of(`presence of ${name}`))
  }
  tenant.run('writer', () => {
    a.set('brief', 1, Date.now() + 200)
    b.map('m').set('k', 1)
    b.counter('c').add()
    b.presence('p').track('anna')
    b.say('event', 1)
    b.set('key', 1)
  })
  await until(() => a.getRemote(b.name, 'key') === 1)
  tenant.run('believer', () => a.believe('key', seen.of('believe')))
  await tenant.run('stopper', () => b.stop())
  await seen.check(t)
})

t.test('a listener does not inherit a store that an earlier listener entered', async (t) => {
  const seen = new Sightings()
  const a = new Telepathine(0)
  t.teardown(() => a.stop())
  for (const order of ['first', 'second']) {
    const listener = (name: string) => seen.entering(`${order} ${name}`)
    for (const event of ['start', 'stop', 'error', 'peer:new', 'peer:*', 'set', 'set:key', 'say:event', 'say:**'])
      a.on(event, listener(event))
    a.on('say:event', listener('deferred listener'), { nextTick: true })
    a.onAny(listener('onAny'))
    a.hear('event', listener('hear'))
    a.hear('*', listener('wildcard hear'))
    a.know('key', listener('know'))
    a.believe('key', listener('believe'))
    a.map('m').on('change', listener('map'))
    a.counter('c').on('change', listener('counter'))
    a.presence('p').on('join', listener('presence'))
    pubsub(a).subscribe('event', listener('subscriber'))
    pubsub(a).onGap(listener('onGap'))
  }
  const ran = { error: 0, hear: 0 }
  a.on('error', () => ran.error++)
  a.hear('event', () => ran.hear++)
  a.hear('fail', () => {
    tenant.enterWith('failing handler')
    throw new Error('failed')
  })
  await a.start().joined()
  const b = await started(t, a.name)
  for (const n of [1, 2]) {
    b.say('event', n)
    b.set('key', n)
    b.map('m').set(`key ${n}`, n)
    b.counter('c').add()
    b.presence('p').track(`user ${n}`)
  }
  await pubsub(a).publish('event')
  b.say('fail')
  await until(() => ran.error === 1 && ran.hear === 2 && a.presence('p').size === 2 && a.counter('c').value === 2)
  await a.stop()
  await seen.check(t)
})

t.test("an error listener does not inherit a store from a dispatcher's failed code or another listener", async (t) => {
  const seen = new Sightings()
  const peer = await started(t)
  const queue = await openQueue('memory:')
  t.teardown(() => queue.close())
  for (const name of ['first', 'second']) peer.on('error', seen.entering(name))
  new Dispatcher(peer, { queue }).lead('task', () => Promise.reject(new Error('failed')))
  await seen.check(t)
})

t.test('start and stop listeners inherit the context of the call that caused the event', async (t) => {
  const peer = new Telepathine(0)
  const stores: unknown[] = []
  for (const event of ['start', 'start', 'stop']) {
    peer.on(event, () => {
      stores.push(tenant.getStore())
      tenant.enterWith('listener')
    })
  }
  await tenant.run('starter', () => peer.start().ready())
  await tenant.run('stopper', () => peer.stop())
  t.strictSame(stores, ['starter', 'starter', 'stopper'])
})

t.test("a servent's listener does not inherit a store that an earlier listener entered", async (t) => {
  const seen = new Sightings()
  const a = await started(t)
  const [sender, receiver] = [a, await started(t, a.name)].map((peer) => new Servent({ peer })) as [Servent, Servent]
  for (const name of ['first', 'second']) receiver.on('message', seen.entering(name))
  sender.on('peer', () => sender.broadcast('message'))
  for (const servent of [sender, receiver]) servent.listen()
  await seen.check(t)
})

t.test("emit() calls listeners in its caller's async context, as in Node.js", async (t) => {
  const peer = new Telepathine(0)
  const stores = [undefined, { async: true }].map(
    (options) => new Promise((resolve) => peer.on('local', () => resolve(tenant.getStore()), options)),
  )
  tenant.run('red', () => peer.emit('local'))
  t.strictSame(await Promise.all(stores), ['red', 'red'])
})

for (const options of [{}, { network: 'a key that only this test uses, 5f3a9c' }]) {
  t.test(`frame handlers inherit no async context ${'network' in options ? 'with' : 'without'} a key`, async (t) => {
    const seen = new Sightings()
    const [a, b] = [new Telepathine(0, [], options), new Telepathine(0, [], options)]
    for (const [name, peer] of Object.entries({ a, b })) {
      t.teardown(() => peer.stop())
      await tenant.run('starter', () => peer.start().joined())
      getPeerPort(peer).frame = seen.of(`frame at ${name}`)
    }
    tenant.run('dialler', () => b.addPeer(a.name))
    await until(() => a.livePeers().length + b.livePeers().length === 2)
    getPeerPort(a).send(b.name, [Uint8Array.of(0xff)])
    getPeerPort(b).send(a.name, [Uint8Array.of(0xff)])
    await seen.check(t)
  })
}

for (const engine of ['memory', 'file']) {
  t.test(`${engine} queue: lock() callbacks inherit the caller's async context, but jobs do not`, async (t) => {
    const seen = new Sightings()
    const url = engine === 'file' ? `file:${await folder(t)}` : 'memory:'
    const queue = await tenant.run('opener', () => openQueue(url))
    const work = new Dispatcher(await started(t), { queue })
    let waiting = 0
    const wait = (name: string, signal: AbortSignal) => (waiting++, seen.aborted(`abort of ${name}`, signal))
    tenant.run('server', () => {
      for (const name of ['job', 'scheduled']) work.serve(name, seen.of(name), { durable: true, concurrency: 1 })
      work.serve('endless', (_, { signal }) => wait('job', signal), { durable: true })
    })
    const names = ['red', 'blue']
    await Promise.all(names.map((name) => tenant.run(name, () => work.enqueue('job', 1))))
    await tenant.run('planner', () => work.schedule('scheduled', 1_000))
    const locked = names.map((name) => tenant.run(name, () => queue.lock('l', () => tenant.getStore())))
    t.strictSame(await Promise.all(locked), names)
    await seen.check(t)
    tenant.run('candidate', () => work.lead('leader', ({ signal }) => (seen.of('leader')(), wait('leader', signal))))
    const token = await work.enqueue('endless', 1)
    const held = queue.lock('l', ({ signal }) => wait('lock', signal))
    await until(() => waiting === 3)
    await tenant.run('canceller', () => work.cancel(token))
    await tenant.run('closer', () => queue.close())
    await held
    await seen.check(t)
  })
}

t.test('an entity does not inherit async context from its callers or from earlier calls', async (t) => {
  const seen = new Sightings()
  const [method, open] = [seen.of('method'), seen.of('open')]
  const cart = defineEntity('cart', {
    open: ({ signal }) => (open(), void seen.aborted('signal', signal)),
    close: seen.of('close'),
    methods: { enter: async (_, name: string) => (method(), tenant.enterWith(name)) },
  })
  const work = new Dispatcher(await started(t))
  const carts = tenant.run('host', () => new Entities(work, cart))
  for (const key of ['a', 'a', 'b']) {
    await Promise.all(['red', 'blue', 'green'].map((name) => tenant.run(name, () => carts.get(key).enter(name))))
  }
  await tenant.run('stopper', () => carts.stop())
  await seen.check(t)
})

t.test("peer.after() keeps its caller's async context, but internal timers and start() callbacks do not", async (t) => {
  const seen = new Sightings()
  const peer = new Telepathine(0)
  t.teardown(() => peer.stop())
  const own = tenant.run('red', () => new Promise((resolve) => peer.after(1, () => resolve(tenant.getStore()))))
  tenant.run('blue', () => {
    systemClock.after(1, seen.of('after'))
    peer.start()
  })
  peer.start(seen.of('start'))
  t.equal(await own, 'red')
  await seen.check(t)
})

t.test('file sharing listeners do not inherit the async context of a request or of an earlier event', async (t) => {
  const seen = new Sightings()
  const a = await started(t)
  const b = await started(t, a.name)
  const [from, to] = [await folder(t), await folder(t)]
  const names = ['first', 'second', 'third']
  for (const name of names) await writeFile(join(from, name), 'text')
  let written = 0
  const shares = tenant.run('red', () => [
    new FileInput(a, from).on('shared', seen.entering('shared')),
    new FileOutput(b, to)
      .on('written', seen.entering('written'))
      .on('written', seen.of('written again'))
      .on('written', () => written++),
  ])
  await until(() => written === names.length)
  await seen.check(t)
  for (const share of shares) await share.close()
})

t.test('netcluster listeners do not inherit the async context of the connecting or emitting code', async (t) => {
  const seen = new Sightings()
  const server = await tenant.run('starter', () => serve(t, { A: {} }))
  const [red, blue] = await Promise.all(['red', 'blue'].map((name) => tenant.run(name, () => on(t, server, 'A'))))
  red?.agent.on('to red', seen.of('red'))
  blue?.agent.on('to blue', seen.of('blue'))
  tenant.run('sender', () => {
    red?.agent.emit('to blue')
    blue?.agent.emit('to red')
  })
  await seen.check(t)
})

t.test("a netcluster agent's listener does not inherit a store that an earlier listener entered", async (t) => {
  const seen = new Sightings()
  const server = await serve(t, { A: {} })
  const [sender, receiver] = [await on(t, server, 'A'), await on(t, server, 'A')]
  for (const event of ['one', 'two']) {
    for (const order of ['first', 'second']) receiver.agent.on(event, seen.entering(`${order} listener for ${event}`))
  }
  for (const order of ['first', 'second']) receiver.agent.events.on('error', seen.entering(`${order} error listener`))
  receiver.agent.on('two', () => Promise.reject(new Error('failed')))
  for (const event of ['one', 'two']) sender.agent.emit(event)
  await seen.check(t)
})

t.test('Socket.IO listeners and acknowledgments do not inherit the async context of a request', async (t) => {
  const seen = new Sightings()
  const [a, b] = (await tenant.run('starter', () => cluster(t, 2))) as [Member, Member]
  const asked = seen.of('serverSideEmit')
  b.server.on('question', (answer: () => void) => (asked(), answer()))
  b.server.of('/').adapter.on('join-room', seen.of('join-room'))
  for (const name of ['red', 'blue']) {
    tenant.run(name, () => {
      a.server.serverSideEmit('question', seen.of(`answer for ${name}`))
      a.server.in(b.socket.id).socketsJoin(name)
    })
  }
  await seen.check(t)
})

t.test('AppHost listeners do not inherit the async context of the request that started the host or app', async (t) => {
  const seen = new Sightings()
  const { host, folder } = await tenant.run('starter', () => hosted(t))
  await writeFiles(folder, { 'apps/zoo/loud.js': `console.log('here'); process.on('message', () => undefined)` })
  host.on('state', seen.of('state')).on('output', seen.of('output'))
  tenant.run('operator', () => host.run('zoo/loud'))
  await seen.check(t)
})

t.test('an AppHost listener does not inherit a store that an earlier listener entered', async (t) => {
  const seen = new Sightings()
  const { host, folder } = await hosted(t)
  await writeFiles(folder, { 'apps/zoo/loud.js': `console.log('one\\ntwo'); process.on('message', () => undefined)` })
  for (const order of ['first', 'second'])
    host.on('state', seen.entering(`${order} state`)).on('output', seen.entering(`${order} output`))
  host.run('zoo/loud')
  await seen.check(t)
})
