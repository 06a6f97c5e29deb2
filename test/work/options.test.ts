import t from 'tap'
import { defineEntity, Entities, type Entity } from '../../lib/entities/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'

const yearMs = 365 * 86_400_000
const token = 'a'.repeat(24)

/** Calls a method with arguments that its type doesn't allow. */
function misuse<T extends object>(target: T, method: keyof T, ...args: unknown[]): unknown {
  return Reflect.apply(target[method] as () => unknown, target, args)
}

const Room = defineEntity('room', {
  state: () => ({ topic: 'tea' }),
  methods: {
    topic: (room) => room.state.topic,
    misuse: (room, method: keyof Entity, ...args: unknown[]) => misuse(room, method, ...args),
  },
})

/** Creates a peer that has a queue and serves `echo`, and a peer without a queue. */
async function setUp() {
  const sim = new Simulation({ peers: 2 })
  const queue = await openQueue('memory:')
  const work = new Dispatcher(sim.peers[0]!, { queue })
  const plain = new Dispatcher(sim.peers[1]!, { maxPayloadBytes: 4_096 })
  const served: unknown[] = []
  const withdraw = work.serve('echo', (input) => (served.push(input), input), { durable: true })
  await sim.run(1_000)
  const settle = async (act: () => unknown): Promise<unknown> => {
    const outcome = (async () => act())().catch((error: unknown) => error)
    await sim.run(2_000)
    return outcome
  }
  return { sim, queue, store: queue.store('s'), work, plain, served, withdraw, settle }
}

type Scene = Awaited<ReturnType<typeof setUp>>

const mistakes: readonly (readonly [(scene: Scene) => unknown, RegExp, string?])[] = [
  [({ work }) => work.enqueue('echo', 1, { delay: 2 * yearMs }), /option delay must be at most .* \(one year\)/],
  [({ work }) => work.enqueue('echo', 1, { delay: Infinity }), /option delay must be at most/],
  [({ work }) => work.enqueue('echo', 1, { delay: Date.now() }), /option delay .* looks like a timestamp/],
  [({ work }) => work.enqueue('echo', 1, { backoff: 2 * yearMs }), /option backoff must be at most/],
  [({ work }) => work.schedule('echo', 1_000, 1, { backoff: Infinity }), /option backoff must be at most/],
  [({ work }) => work.enqueue('echo', 1, { after: '' as never }), /option after must be an array of tokens/],
  [({ work }) => work.enqueue('echo', 1, { after: [Promise.resolve()] as never }), /after\[0] .* await .* Promise/],
  [({ work }) => misuse(work, 'enqueue', 'echo', 1, 60_000), /options must be an object, got 60000/],
  [({ work }) => misuse(work, 'request', 'echo', 1, AbortSignal.abort()), /options must be an object/],
  [({ work }) => work.schedule('echo', Date.now()), /for a single time, pass a Date/],
  [({ work }) => work.schedule('echo', new Date(60_000)), /schedule date must be/],
  [({ work }) => work.schedule('echo', '60000'), /must be a cron expression/],
  [({ work }) => misuse(work, 'unschedule', 7), /id must be a string, got 7/, 'ERR_KEY'],
  [({ work }) => misuse(work, 'pauseSchedule', { id: 'echo' }), /id must be a string/, 'ERR_KEY'],
  [({ work }) => misuse(work, 'workers', 7), /name must be a string, got 7/, 'ERR_KEY'],
  [({ work }) => misuse(work, 'isDurable', 7), /name must be a string/, 'ERR_KEY'],
  [({ work }) => misuse(work, 'knows', 'echo', {}), /peer must be a string/, 'ERR_KEY'],
  [({ work }) => misuse(work, 'limit', 'echo', 10, 60_000), /extra argument, 60000: pass the rate per second/],
  [({ work }) => misuse(work, 'limit', 'echo', null), /perSecond must be a number/],
  [({ work }) => misuse(work, 'pause', 'echo', 60_000), /extra argument, 60000: call resume/],
  [({ work }) => misuse(work, 'workers', 'echo', { tags: [] }), /unknown option tags/],
  [({ work }) => misuse(work, 'discardAll', 'echo', null), /options must be an object/],
  [({ work }) => misuse(work, 'discardAll', 'echo', { before: null }), /option before must be a time/],
  [({ work }) => work.push('echo', 1, { select: (async () => []) as never }), /result of select .* Promise/],
  [({ work }) => work.gather('echo', 1, { select: (async () => []) as never }).result(), /result of select/],
  [({ work }) => work.gather('echo', 1, { select: (() => true) as never }).result(), /result of select .* true/],
  [({ sim }) => new Dispatcher(sim.peers[1]!, { queue: openQueue('memory:') as never }), /await .* Promise/],
  [({ queue }) => misuse(queue, 'store', 's', { ttl: 1 }), /extra argument/],
  [({ queue }) => queue.lock('\ud800', () => 1), /lock name must be a well-formed string/, 'ERR_KEY'],
  [({ queue }) => misuse(queue, 'lock', 'a', () => 1, 5_000), /options must be an object/],
  [({ store }) => store.set('k', 1, 60_000), /expiresAt must be unix time/, 'ERR_VALUE'],
  [({ store }) => misuse(store, 'set', 'k', 1, { ttl: 60_000 }), /expiresAt must be unix time/, 'ERR_VALUE'],
  [({ store }) => misuse(store, 'set', 'k', 1, Infinity, 'NX'), /extra argument, "NX": use update/],
  [({ store }) => misuse(store, 'clear', null), /prefix must be/, 'ERR_KEY'],
  [({ plain }) => new Entities(plain, Room, { maxStateBytes: 1_025 }), /maxStateBytes must be at most 1024/],
]

t.test('a wrong argument is rejected before it has any effect', async (t) => {
  const scene = await setUp()
  const { work, plain, store, served, settle } = scene
  for (const [act, message, code = 'ERR_OPTION'] of mistakes) {
    t.match(await settle(() => act(scene)), { code, message }, String(act))
  }
  t.strictSame(served, [])
  t.strictSame(await settle(() => Promise.all([work.schedules(), store.get('k')])), [[], undefined])
  t.equal(await settle(async () => work.outcome(await work.enqueue('echo', 1), { timeout: 1_000 })), 1)
  t.equal(await settle(() => new Entities(plain, Room).get('a').topic()), 'tea')
})

t.test('null selects the default, and a harmless option is accepted without a warning', async (t) => {
  const { sim, queue, work, plain, store, settle } = await setUp()
  const target = sim.peers[0]!.name
  const uses = [
    () => misuse(work, 'request', 'echo', 1, null),
    () => misuse(work, 'enqueue', 'echo', 1, { delay: null, key: null, after: null, expiresAt: null }),
    () => misuse(store, 'set', 'k', 1, null),
    () => misuse(store, 'update', 'k', () => 2, null),
    () => (misuse(store, 'keys', null) as AsyncGenerator).next(),
    () => t.equal(misuse(work, 'knows', 'echo', null), true),
    () => (work.status = null as never),
    () => new Dispatcher(sim.peers[1]!, null as never),
    async () => (await openQueue('memory:', null as never)).close(),
    () => work.enqueue('echo', 1, { attempts: 1, backoff: 5, delay: 366 * 86_400_000 }),
    () => work.request('echo', 1, { target, select: 'random' }),
    () => work.gather('echo', 1, { select: 'random' }).result(),
    () => work.gather('echo', 1, { select: ([first, second]) => [first!, second!] }).result(),
    () => new Entities(plain, Room, { host: false, leaseMS: 1_000, waitForLease: true, maxStateBytes: 9_000 }),
    () => new Entities(plain, Room, { leaseMS: 1_000, waitForLease: true }).stop(),
    () => new Entities(work, Room, { maxMemoryBytes: 1_000 }).get('a').misuse('keepOpen', null),
    () => Promise.all([token].map(work.retry.bind(work))),
    () => Promise.all(['other'].map(work.pause.bind(work))),
    () => ['a'].map(queue.store.bind(queue)),
  ]
  const warnings = await captureWarnings(async () => {
    for (const use of uses) t.notOk((await settle(use)) instanceof Error, String(use))
  })
  t.strictSame(warnings, [])
})

t.test('a wrong argument to a shutdown method rejects and stops nothing, even on a repeated call', async (t) => {
  const { queue, work, withdraw, settle } = await setUp()
  const rooms = new Entities(work, Room)
  let signal: AbortSignal | undefined
  work.lead('a', (hold) => new Promise((resolve) => (signal = hold.signal).addEventListener('abort', resolve)))
  const stops = [withdraw, rooms.stop.bind(rooms), work.stop.bind(work), queue.close.bind(queue)] as ((
    ...args: unknown[]
  ) => Promise<void>)[]
  const expectRejections = async (): Promise<void> => {
    for (const stop of stops) {
      for (const wrong of [20_000, '20s', { timeout: 1 }, { grace: '1' }])
        await t.rejects(async () => stop(wrong), { code: 'ERR_OPTION' })
    }
  }
  await settle(() => undefined)
  await expectRejections()
  t.strictSame(await settle(() => Promise.all([work.request('echo', 1), rooms.get('a').topic()])), [1, 'tea'])
  t.equal(signal?.aborted, false)
  for (const stop of stops) t.equal(await settle(() => stop('SIGTERM', 15)), undefined)
  await expectRejections()
})

t.test('emit() rejects a name followed by a value, and entity.delete() rejects a field name', async (t) => {
  const { work, settle } = await setUp()
  work.serve('named', (_, call) => void misuse(call, 'emit', 'progress', 50), { durable: true })
  work.serve('each', (_, call) => ['a', 'b'].forEach(call.emit.bind(call) as () => void))
  const room = new Entities(work, Room).get('a')
  const message = /emit\(\) takes one value/
  t.match(await settle(() => work.request('named')), { message })
  t.match(await settle(async () => work.outcome(await work.enqueue('named', 1, { attempts: 1 }))), { message })
  t.equal(await settle(() => work.request('each')), 'b')
  t.match(await settle(() => room.misuse('emit', 'message', 'hello')), { message })
  t.match(await settle(() => room.misuse('delete', 'topic')), { message: /deletes the entire state/ })
})
