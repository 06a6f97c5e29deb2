import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import { shardOf } from '../../../lib/entities/placement.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Cluster, counter, keysOf, type Member, openedTwice, type Place } from '../fixtures/cluster.js'

const neighbour = keysOf(10_000).find((key) => shardOf(key) === shardOf('tea'))!

for (const hasQueue of [true, false]) {
  t.test(`a method can call another entity in its shard while the shard moves (queue: ${hasQueue})`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue, peers: 2 })
    const owner = await cluster.until(cluster.at(0).get('tea').where())
    const entities = cluster.at(1 - owner)
    const call = entities.get('tea', { timeout: 1_000 }).relay([neighbour], 100)
    await cluster.sim.run(10)
    const stopped = cluster.members[owner]!.work.stop()
    t.equal(await cluster.until(call), 'arrived')
    await cluster.until(stopped)
    t.equal(await cluster.until(entities.get(neighbour).where()), 1 - owner)
    t.strictSame(openedTwice(cluster.log), [])
  })

  t.test(`a keepOpen entity stays open when idle, and its next owner reopens it (queue: ${hasQueue})`, async (t) => {
    const cluster = await Cluster.of((place) => counter(place, 100), { hasQueue, peers: 2 })
    const owner = await cluster.until(cluster.at(0).get('tea').where())
    const entities = cluster.at(1 - owner)
    await cluster.until(entities.get('tea').keep(true))
    await cluster.sim.run(300)
    await cluster.until(cluster.members[owner]!.work.stop())
    await cluster.sim.run(300)
    t.strictSame(cluster.log, [`open tea ${owner}`, `close tea ${owner}`, `open tea ${1 - owner}`])
    await cluster.until(entities.get('tea').keep(false))
    await cluster.sim.run(300)
    t.equal(entities.stats.open, 0)
  })
}

t.test('only keepOpen entities are reopened after all processes were killed', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 2 })
  const stubs = keysOf(6).map((key) => cluster.at(0).get(key))
  await cluster.until(Promise.all(stubs.map((stub) => Promise.all([stub.add(), stub.keep(true)]))))
  await cluster.until(Promise.all([stubs[4]!.keep(false), stubs[5]!.remove()]))
  cluster.sim.crash(0)
  cluster.sim.crash(1)
  cluster.log.length = 0
  cluster.install(cluster.sim.restart(0))
  // The restarted peer doesn't know that the other peer has crashed, so it waits for that peer's 5 s lease to expire.
  await cluster.sim.run(9_000)
  t.strictSame(
    cluster.log.toSorted(),
    keysOf(4).map((key) => `open ${key} 0`),
  )
  t.equal(await cluster.until(cluster.at(0).get('key 0').read()), 1)
})

t.test('the last host waits for running handlers and nested entity calls before it stops', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const { work, entities, peer } = cluster.members[0]!
  work.serve('tick', async () => {
    await new Promise<void>((resolve) => peer.after(50, resolve))
    return entities.get('tea').add()
  })
  const calls = Promise.allSettled([work.request('tick'), entities.get('a').relay(['b'], 200)])
  await cluster.sim.run(10)
  const beganAt = cluster.sim.now()
  await cluster.until(work.stop())
  t.match(await calls, [{ value: 1 }, { status: 'fulfilled' }])
  t.ok(cluster.sim.now() - beganAt < 1_000)
  await t.rejects(entities.get('tea').add(), { code: 'ERR_STOPPED' })
})

const stops: Record<string, (member: Member<unknown>) => Promise<unknown>> = {
  'peer.stop()': ({ peer }) => peer.stop(),
  'peer.stop() with a short timeout': ({ peer }) => peer.stop({ timeoutMS: 1_000 }),
  'work.stop()': ({ work }) => work.stop({ grace: 100 }),
  'peer.stop() during work.stop()': ({ peer, work }) => Promise.all([work.stop({ grace: 15_000 }), peer.stop()]),
}

for (const [name, stop] of Object.entries(stops)) {
  t.test(`without a queue, ${name} hands off entity states even if a method and a close hook hang`, async (t) => {
    const hang = () => new Promise<never>(() => undefined)
    const define = ({ index }: Place) =>
      defineEntity('stuck', {
        state: () => 0,
        close: ({ key }) => key === 'tea' && hang(),
        methods: { add: (entity) => ++entity.state, where: () => index, hang },
      })
    const cluster = await Cluster.of(define, { hasQueue: false, peers: 2 })
    const owner = await cluster.until(cluster.at(0).get('tea').where())
    const entities = cluster.at(1 - owner)
    const add = () => cluster.until(Promise.all(['tea', neighbour].map((key) => entities.get(key).add())))
    await add()
    const hung = Promise.allSettled([entities.get('tea').hang()])
    await cluster.sim.run(10)
    await captureWarnings(() => cluster.failure(stop(cluster.members[owner]!)))
    t.strictSame(await add(), [2, 2])
    t.match(await hung, [{ reason: { code: 'ERR_PEER_LOST', maybeExecuted: true } }])
  })
}

/** Creates a single host with one open entity, whose `close` hook takes `hookMs`. */
async function hostWithHook(hookMs: number, idleMS = 600_000) {
  const define = ({ sleep }: Place) =>
    defineEntity('doc', {
      state: () => 'new',
      idleMS,
      close: (doc) => sleep(hookMs).then(() => void (doc.state = 'saved')),
      methods: { edit: (doc) => (doc.state = 'edited') },
    })
  const cluster = await Cluster.of(define, { peers: 1 })
  await cluster.until(cluster.at(0).get('tea').edit())
  return { cluster, ...cluster.members[0]! }
}

for (const layer of ['work', 'entities'] as const) {
  for (const [hookMs, state, warned] of [
    [5_900, 'saved', []],
    [6_100, 'edited', [/a hook of "doc" was abandoned/]],
  ] as const) {
    t.test(`with a ${hookMs} ms close hook, ${layer}.stop({ grace: 0 }) stores the "${state}" state`, async (t) => {
      const host = await hostWithHook(hookMs)
      const outcome = warned.length === 0 ? 'until' : 'failure'
      const warnings = await captureWarnings(() => host.cluster[outcome](host[layer].stop({ grace: 0 })))
      t.equal(warnings.length, warned.length)
      t.match(warnings, warned)
      const successor = host.cluster.add()
      await host.cluster.until(successor.peer.joined())
      t.match(await host.cluster.until(successor.entities.read('tea')), { state })
    })
  }
}

t.test('warns if a close hook times out, whether the peer is stopping or the entity is idle', async (t) => {
  const [stopping, idle] = [await hostWithHook(60_000), await hostWithHook(60_000, 1_000)]
  for (const run of [() => stopping.cluster.failure(stopping.peer.stop()), () => idle.cluster.sim.run(32_000)]) {
    t.match(await captureWarnings(run), [/a hook of "doc" was abandoned/])
  }
})

type HookHost = Awaited<ReturnType<typeof hostWithHook>>
const hookRemedies: Record<string, [stop: (host: HookHost) => Promise<unknown>, remedy: RegExp]> = {
  'peer.stop()': [({ peer }) => peer.stop(), /higher timeoutMS/],
  'peer.stop({ grace })': [({ peer }) => peer.stop({ grace: 20_000 }), /higher timeoutMS/],
  'work.stop({ grace })': [({ work }) => work.stop({ grace: 1_000 }), /longer grace/],
  'overlapping shutdowns': [
    ({ peer, work }) => Promise.all([work.stop({ grace: 20_000 }), peer.stop({ grace: 20_000 })]),
    /higher timeoutMS/,
  ],
  'a shutdown that outlasts the hook timeout': [({ peer }) => peer.stop({ timeoutMS: 90_000 }), /in a method$/],
}

for (const [name, [stop, remedy]] of Object.entries(hookRemedies)) {
  t.test(`the warning about a timed-out close hook suggests the right fix for ${name}`, async (t) => {
    const host = await hostWithHook(60_000)
    const rejects = () => t.rejects(host.cluster.until(stop(host)), { code: 'ERR_TIMEOUT', message: remedy })
    t.match(await captureWarnings(rejects), [remedy])
  })
}

t.test('stop({ grace: 0 }) returns promptly even if a caller is unreachable', async (t) => {
  const { cluster, entities } = await hostWithHook(0)
  cluster.options = { entities: { host: false } }
  const caller = cluster.add()
  await cluster.until(caller.peer.joined())
  await cluster.until(caller.entities.get('tea').edit())
  cluster.sim.partition([0], [1])
  const beganAt = cluster.sim.now()
  await cluster.until(entities.stop({ grace: 0 }))
  t.ok(cluster.sim.now() - beganAt < 2_000, `${cluster.sim.now() - beganAt} ms`)
})

for (const layer of ['peer', 'work', 'entities'] as const) {
  t.test(`${layer}.stop({ grace }) warns only if a method is still running when the grace period ends`, async (t) => {
    const warning = 'a method of "counter" was abandoned, so its state change is lost; pass a longer grace to stop()'
    for (const methodMs of [500, 60_000]) {
      const cluster = await Cluster.of(counter, { peers: 1 })
      void Promise.allSettled([cluster.at(0).get('tea').add(methodMs)])
      await cluster.sim.run(10)
      const warnings = await captureWarnings(() => cluster.until(cluster.members[0]![layer].stop({ grace: 1_000 })))
      t.strictSame(warnings, methodMs < 1_000 ? [] : [warning])
    }
  })
}

t.test('warns if a method keeps running long after its call timed out', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  await cluster.failure(cluster.at(0).get('tea', { timeout: 100 }).hang())
  t.match(await captureWarnings(() => cluster.sim.run(31_000)), [/a method of "counter" was abandoned.*finish sooner/])
})

/** Creates a single host for an entity type with large results and events, and a second peer that only makes calls. */
async function hostOfFeeds() {
  const define = ({ sleep }: Place) =>
    defineEntity('feed', {
      state: () => 0,
      methods: {
        page: () => sleep(300).then(() => Buffer.alloc(30_000)),
        publish(feed) {
          const next = (): void => {
            if (feed.signal.aborted) return
            feed.emit(Buffer.alloc(40_000))
            void sleep(10).then(next)
          }
          next()
        },
      },
    })
  const cluster = await Cluster.of(define, { peers: 1, latencyMs: [20, 20] })
  cluster.options = { entities: { host: false } }
  await cluster.until(cluster.add().peer.joined())
  await cluster.until(cluster.at(1).get('tea').page())
  return { cluster, sim: cluster.sim, ...cluster.members[0]! }
}

t.test('work.stop({ grace }) delivers method results to a stalled caller', async (t) => {
  const { cluster, sim, work } = await hostOfFeeds()
  const pages = Promise.all(keysOf(100).map((key) => cluster.at(1).get(key).page()))
  await sim.run(200)
  sim.pause(1, 10_000)
  await cluster.until(work.stop({ grace: 20_000 }).then(() => sim.crash(0)))
  await t.resolves(cluster.until(pages))
})

t.test('a steady stream of events to a healthy listener does not delay a graceful shutdown', async (t) => {
  const { cluster, sim, peer } = await hostOfFeeds()
  const heard = await cluster.listen(1, 'tea')
  await cluster.until(cluster.at(1).get('tea').publish())
  await sim.run(100)
  t.ok(heard.length > 5)
  const startedAt = sim.now()
  await cluster.until(peer.stop({ grace: 5_000 }))
  t.ok(sim.now() - startedAt < 2_000, `${sim.now() - startedAt} ms`)
})
