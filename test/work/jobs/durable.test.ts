import t from 'tap'
import { type ErrorCode, Telepathine, TelepathineError } from '../../../lib/index.js'
import { Queue } from '../../../lib/queue/queue.js'
import { jobLookupService } from '../../../lib/work/jobs/running-job-lookup.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { until } from '../../fixtures/until.js'
import { Faults, faulty } from '../../queue/fixtures/faulty.js'
import { ManualEngine } from '../../queue/fixtures/manual.js'
import { memoryQueue } from '../../queue/fixtures/memory.js'
import { Crew } from '../fixtures/crew.js'
import { peerWith } from '../fixtures/queued.js'

function denied(message: string): TelepathineError {
  return new TelepathineError('ERR_DENIED', message)
}

/** Creates a queue that marks every delivery as a possible redelivery. */
function doubtful(): Queue {
  const engine = new ManualEngine()
  const consume = engine.consume.bind(engine)
  engine.consume = (service, concurrency, deliver) =>
    consume(service, concurrency, (delivery) => deliver({ ...delivery, isPossibleRedelivery: true }))
  return new Queue('doubtful', engine)
}

t.test('a redelivered job does not start while another live peer is still running it', async (t) => {
  const { open } = memoryQueue()
  const [one, two] = [await open(), await open()]
  const faults = new Faults(1)
  const a = await peerWith(t, one)
  const b = await peerWith(t, new Queue('again', faulty(two, faults, { isQuiet: true })), [a.peer.name])
  const begun: string[] = []
  let release = (): void => undefined
  const held = new Promise<void>((resolve) => (release = resolve))
  a.work.serve(
    'held',
    async () => {
      begun.push('a')
      await held
      return 'by a'
    },
    { durable: true },
  )
  const token = await a.work.enqueue('held', '')
  await until(() => begun.length === 1)
  await b.work.waitFor('held')
  b.work.serve(
    'held',
    () => {
      begun.push('b')
      return 'by b'
    },
    { durable: true },
  )
  await faults.deliver({ token, service: 'held', attempt: 2 })
  release()
  t.equal(await b.work.outcome(token), 'by a')
  await faults.settled(token)
  t.strictSame(begun, ['a'], 'the outcome settles both deliveries')
})

t.test('only one peer starts a job that is redelivered to two peers at the same time', async (t) => {
  const crew = await Crew.of(2)
  const begun: number[] = []
  for (const at of [0, 1]) {
    const work = new Dispatcher(crew.peer(at), { queue: doubtful() })
    t.teardown(() => crew.settles(work.stop({ grace: 0 })))
    work.serve(
      'contested',
      async () => {
        begun.push(at)
        await crew.sleep(at, 60_000)
      },
      { durable: true },
    )
    await crew.value(work.enqueue('contested', '', { key: 'k' }))
  }
  await crew.sim.run(20_000)
  t.equal(begun.length, 1)
})

t.test('a joining peer does not start a possibly redelivered job until it has reached the cluster', async (t) => {
  const crew = await Crew.of(1, { queue: doubtful() })
  const late = crew.sim.add()
  crew.sim.partition([0], [1])
  const work = new Dispatcher(late, { queue: doubtful() })
  t.teardown(() => crew.settles(work.stop({ grace: 0 })))
  let begun = 0
  work.serve('early', () => void begun++, { durable: true })
  await crew.sim.run(10)
  await crew.value(work.enqueue('early', ''))
  await crew.sim.run(1_000)
  t.equal(begun, 0)
  crew.sim.heal()
  await crew.sim.run(3_000)
  t.equal(begun, 1)
})

long('a redelivered job does not start until every live peer confirms that it is not running the job', async (t) => {
  const { open } = memoryQueue()
  const faults = new Faults(1)
  const b = await peerWith(t, new Queue('again', faulty(await open(), faults, { isQuiet: true })))
  const peer = await new Telepathine(0, [b.peer.name]).start().ready()
  const silent = new Dispatcher(peer)
  t.teardown(() => peer.stop())
  let asked = 0
  const withdraw = silent.serve(jobLookupService, () => {
    asked++
    throw new TelepathineError('ERR_DENIED', 'no answer')
  })
  const begun: string[] = []
  b.work.serve('unsaid', (text: string) => void begun.push(text), { durable: true })
  await until(() => b.work.workers(jobLookupService).length === 2)
  await faults.deliver({ token: await b.work.enqueue('other', ''), service: 'unsaid', attempt: 2 })
  await until(() => asked === 2)
  t.strictSame(begun, [], 'the peer is asked again')
  await withdraw()
  await until(() => begun.length === 1)
})

t.test('a job completes despite a temporary engine outage', async (t) => {
  const { open } = memoryQueue()
  const faults = new Faults(3)
  const { work } = await peerWith(t, new Queue('faulty', faulty(await open(), faults, { isQuiet: true })))
  work.serve(
    'steady',
    (n: number) => {
      faults.isAway = n === 1
      return n
    },
    { durable: true },
  )
  const token = await work.enqueue('steady', 1)
  await until(() => faults.refused > 2)
  await t.rejects(work.enqueue('steady', 2), { code: 'ERR_QUEUE' })
  faults.isAway = false
  t.equal(await work.outcome(token), 1)
})

t.test('a job fails cleanly no matter what value its handler throws', async (t) => {
  const { work } = await peerWith(t, await openQueue('memory:'))
  const thrown: [string, unknown, ErrorCode][] = [
    ['a getter', Object.defineProperty(new Error('a'), 'code', { get: () => 1n / 0n }), 'ERR_HANDLER'],
    ['a message', Object.defineProperty(new Error('a'), 'message', { get: () => 1n / 0n }), 'ERR_HANDLER'],
    ['a symbol', Object.defineProperty(denied(''), 'message', { value: Symbol('s') }), 'ERR_DENIED'],
    ['much', denied('x'.repeat(2_000_000)), 'ERR_DENIED'],
    ['a code', Object.assign(new Error('a'), { code: 'x'.repeat(2_000_000) }), 'ERR_HANDLER'],
    [
      'a proxy',
      new Proxy(
        {},
        {
          getPrototypeOf: () => {
            throw new Error('no')
          },
        },
      ),
      'ERR_HANDLER',
    ],
  ]
  for (const [what, error, code] of thrown) {
    work.serve(
      what,
      () => {
        throw error
      },
      { durable: true },
    )
    const token = await work.enqueue(what, '', { attempts: 1 })
    await t.rejects(work.outcome(token), { code }, what)
    await t.rejects(work.request(what, ''), { code }, `${what}, called`)
  }
  t.ok((await work.queues()).every(({ running, dead }) => running === 0 && dead === 1))
})

t.test('a job fails with ERR_HANDLER if the engine cannot store its result', async (t) => {
  const queue = await openQueue('memory:')
  const finish = async (): Promise<void> => {
    throw new RangeError('not that')
  }
  const { work } = await peerWith(t, new Queue('picky', { ...faulty(queue, new Faults(1), { isQuiet: true }), finish }))
  work.serve('odd', () => 1, { durable: true })
  await t.rejects(work.outcome(await work.enqueue('odd')), { code: 'ERR_HANDLER', message: /cannot be stored/ })
})

t.test('outcome() rejects when its dispatcher stops or the queue is closed', async (t) => {
  const queue = await openQueue('memory:')
  const { peer, work } = await peerWith(t, queue)
  const token = await work.enqueue('unserved')
  const other = new Dispatcher(peer)
  const [own, others] = [work.outcome(token), other.outcome(token)]
  const stopped = t.rejects(others, { code: 'ERR_STOPPED' })
  await other.stop()
  await stopped
  t.equal(await Promise.race([own.catch(() => 'rejected'), work.peek(token)]), undefined, 'other waits continue')
  await Promise.all([t.rejects(own, { code: 'ERR_STOPPED' }), work.stop()])
  const again = new Dispatcher(peer, { queue })
  await Promise.all([t.rejects(again.outcome(token), { code: 'ERR_STOPPED' }), queue.close()])
  const late = new Dispatcher(peer, { queue })
  await t.rejects(late.outcome(token), { code: 'ERR_QUEUE' })
  await late.stop()
})

/** Creates a simulated peer whose queue engine is controlled by the test. */
async function crewWith(): Promise<{ crew: Crew; engine: ManualEngine; queue: Queue; work: Dispatcher }> {
  const engine = new ManualEngine()
  const queue = new Queue('manual', engine)
  const crew = await Crew.of(2)
  const work = new Dispatcher(crew.peer(0), { queue })
  return { crew, engine, queue, work }
}

t.test(
  'a queue that closes under a running dispatcher aborts its handlers and releases all claimed jobs',
  async (t) => {
    const { crew, queue, work } = await crewWith()
    const reasons: unknown[] = []
    work.serve(
      'held',
      (_: unknown, call) =>
        new Promise((resolve) => {
          call.signal.addEventListener('abort', () => {
            reasons.push((call.signal.reason as Error).message)
            resolve(1)
          })
        }),
      { durable: true, concurrency: 1 },
    )
    const [token, next] = [await work.enqueue('held'), await work.enqueue('held')]
    const waits = crew.watch(work.outcome(token))
    await crew.sim.run(2_000)
    const isHeld = (which: string) => crew.value(crew.work(1).request<boolean>(jobLookupService, which))
    t.strictSame([await isHeld(token), await isHeld(next)], [true, true])
    queue.users.clear()
    await queue.close()
    t.match((await crew.settles(waits)).error, { code: 'ERR_QUEUE', message: 'the queue was closed' })
    t.strictSame([await isHeld(token), await isHeld(next)], [false, false])
    t.strictSame(reasons, ['the queue was closed'], 'the running handler is aborted')
  },
)

t.test('stops retrying engine operations when the queue is closed', async (t) => {
  const { crew, engine, queue, work } = await crewWith()
  let tries = 0
  engine.finish = async () => {
    tries++
    throw new TelepathineError('ERR_QUEUE', 'it is away')
  }
  work.serve('done', () => 1, { durable: true })
  await work.enqueue('done')
  await crew.sim.run(1_000)
  t.ok(tries > 1, `${tries} tries`)
  await queue.close()
  await crew.sim.run(0)
  const before = tries
  await crew.sim.run(60_000)
  t.equal(tries, before)
})

t.test('an unresponsive engine delays service withdrawal and shutdown only for a limited time', async (t) => {
  const { crew, engine, work } = await crewWith()
  const withdraw = work.serve('mute', () => new Promise(() => undefined), { durable: true, concurrency: 1 })
  work.serve('stop', () => new Promise(() => undefined), { durable: true })
  for (const name of ['mute', 'mute', 'stop']) await work.enqueue(name)
  await crew.sim.run(10)
  engine.isMute = true
  const withdrawn = await crew.settles(withdraw({ grace: 100 }), 5_200)
  t.ok(withdrawn.tookMs >= 100, `${withdrawn.tookMs} ms`)
  await crew.settles(work.stop({ grace: 0 }), 5_200)
})

t.test('withdrawing a service completes immediately if the queue engine is unreachable', async (t) => {
  const { crew, engine, work } = await crewWith()
  let isAway = true
  let takes = 0
  const { join } = engine
  engine.join = async () => {
    if (isAway) throw new TelepathineError('ERR_QUEUE', 'it is away')
    takes++
    return join.call(engine)
  }
  const withdraw = work.serve('away', () => 1, { durable: true })
  await crew.sim.run(10_000)
  await crew.settles(withdraw({ grace: 0 }), 10)
  isAway = false
  await crew.sim.run(20_000)
  t.equal(takes, 0, 'no consumer starts when the engine is back')
})

t.test('a job that expires while waiting for a slot never starts', async (t) => {
  const { crew, work } = await crewWith()
  const begun: unknown[] = []
  work.serve(
    'slot',
    async (what: unknown) => {
      begun.push(what)
      if (what === 'first') await crew.sleep(0, 1_000)
    },
    { durable: true, concurrency: 1 },
  )
  await work.enqueue('slot', 'first')
  const token = await work.enqueue('slot', 'late', { expiresAt: crew.sim.now() + 300 })
  const next = await work.enqueue('slot', 'next')
  t.match(await crew.error(work.outcome(token)), { code: 'ERR_TIMEOUT' })
  await crew.value(work.outcome(next))
  t.strictSame(begun, ['first', 'next'])
})

t.test('a large job input is deleted from storage only when no job can still refer to it', async (t) => {
  const { crew, engine, work } = await crewWith()
  const large = 'x'.repeat(300_000)
  await work.enqueue('none', large, { key: 'k' })
  const [first] = engine.blobs.keys()
  for (let i = 0; i < 3; i++) await work.enqueue('none', large, { key: 'k' })
  await crew.sim.run(1)
  t.strictSame([...engine.blobs.keys()], [first], 'the blob of a known job is deleted')
  const { add } = engine
  engine.add = async (job) => {
    await add.call(engine, job)
    throw new TelepathineError('ERR_QUEUE', 'the outcome is unknown')
  }
  await t.rejects(work.enqueue('none', large), { code: 'ERR_QUEUE' })
  engine.add = add
  await crew.sim.run(1)
  t.equal(engine.blobs.size, 2, 'the job may be stored')
  const withdraw = work.serve(
    'none',
    () => {
      throw new Error('no')
    },
    { durable: true },
  )
  const dead = await work.enqueue('none', large, { attempts: 1 })
  await crew.error(work.outcome(dead))
  t.equal(engine.blobs.size, 3, 'the blob of a dead letter is kept')
  t.equal(await work.discard(dead), true)
  await crew.sim.run(1)
  t.equal(engine.blobs.size, 2, 'discarding the dead letter deletes it')
  t.equal(await work.discard(dead), false)
  await crew.settles(withdraw({ grace: 0 }))
})

t.test('a handler can enqueue jobs while its dispatcher is shutting down', async (t) => {
  const { crew, work } = await crewWith()
  work.serve('order', () => crew.sleep(0, 400).then(() => work.enqueue('mail')))
  const order = work.request<string>('order')
  await crew.sim.run(10)
  await crew.settles(work.stop())
  t.type(await order, 'string')
  await t.rejects(work.enqueue('mail'), { code: 'ERR_STOPPED' })
})

t.test('attaching a queue or serving jobs throws ERR_BUSY while the peer is still closing its queue', async (t) => {
  const { crew, work } = await crewWith()
  const other = new Dispatcher(crew.peer(0))
  work.serve('slow', () => crew.sleep(0, 400), { durable: true })
  await work.enqueue('slow')
  await crew.sim.run(10)
  const stopping = work.stop()
  const busy = { code: 'ERR_BUSY', message: /closing its queue: wait for the stop\(\)/ }
  t.throws(() => new Dispatcher(crew.peer(0), { queue: new Queue('manual', new ManualEngine()) }), busy)
  t.throws(() => other.serve('second', () => 1, { durable: true }), busy)
  await crew.settles(stopping)
  const queue = new Queue('another', new ManualEngine())
  const next = new Dispatcher(crew.peer(0), { queue })
  next.serve('second', () => 'ok', { durable: true })
  t.equal(await crew.value(next.outcome(await next.enqueue('second'))), 'ok')
})

t.test('an abort signal cancels outcome() while a large result is being read', async (t) => {
  const queue = await openQueue('memory:')
  const { peer, work } = await peerWith(t, queue)
  const reading = new AbortController()
  work.serve('large', () => 'x'.repeat(300_000), { durable: true })
  queue.of(peer).engine.blob = () => new Promise(() => reading.abort())
  await t.rejects(work.outcome(await work.enqueue('large'), { signal: reading.signal }), { code: 'ERR_ABORTED' })
})

t.test('the error for an invalid option names the option, the allowed values and the given value', async (t) => {
  const { peer, work } = await peerWith(t, await openQueue('memory:'))
  const bad: [object, RegExp][] = [
    [{ attempts: 0 }, /^option attempts must be an integer from 1 to 1000, got 0$/],
    [{ delay: -1 }, /delay/],
    [{ backoff: 'x' }, /backoff/],
    [{ priority: 11 }, /^option priority must be an integer from 0 to 10, got 11$/],
    [{ expiresAt: NaN }, /expiresAt/],
    [{ key: '' }, /key/],
    [{ dedupe: '' }, /^option dedupe must be a well-formed string/],
    [{ dedupe: 'a', key: 'b' }, /^option key must be omitted with dedupe/],
    [{ dedupe: 'a', after: ['x'.repeat(24)] }, /^option after must be omitted with dedupe/],
    [{ dedupe: 'a', replace: 1 }, /^option replace must be/],
    [{ key: 'a', replace: true }, /^option replace must be omitted unless dedupe/],
    [{ ttl: 1 }, /unknown option ttl/],
  ]
  for (const [options, message] of bad) {
    await t.rejects(work.enqueue('x', 1, options), { code: 'ERR_OPTION', message }, JSON.stringify(options))
  }
  await t.rejects(work.enqueue('', 1), { code: 'ERR_KEY' })
  await t.rejects(
    work.enqueue('x', () => 1),
    { code: 'ERR_VALUE' },
  )
  await t.rejects(work.outcome('short'), { code: 'ERR_OPTION', message: /token/ })
  await t.rejects(work.outcome('x'.repeat(24), { signal: AbortSignal.abort() }), { code: 'ERR_ABORTED' })
  await t.rejects(work.dead('x', { limit: 0 }), { code: 'ERR_OPTION' })
  t.equal(await work.peek('x'.repeat(24)), undefined)
  const other = new Dispatcher(peer)
  t.ok(other.hasQueue, 'all dispatchers share the queue')
  await other.stop()
  t.throws(() => new Dispatcher(peer, { queue: {} as Queue }), { code: 'ERR_OPTION', message: /openQueue/ })
  await using another = await openQueue('memory:')
  t.throws(() => new Dispatcher(peer, { queue: another }), { code: 'ERR_BUSY' })
})

t.test('if an engine does not support dedupe, enqueue() rejects and lists the engines that do', async (t) => {
  const peer = await new Telepathine(0).start().ready()
  t.teardown(() => peer.stop())
  await using queue = await openQueue('memory:')
  Object.assign(queue.of(peer).engine, { deduping: undefined })
  const message = /^dedupe requires a queue on PostgreSQL .* in a directory .* in memory/
  await t.rejects(new Dispatcher(peer, { queue }).enqueue('x', 1, { dedupe: 'a' }), { code: 'ERR_OPTION', message })
})

t.test('using jobs without a queue fails with an error that explains how to open one', async (t) => {
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer)
  t.teardown(() => peer.stop())
  await t.rejects(work.enqueue('x', 1), { code: 'ERR_OPTION', message: /new Dispatcher\(peer, \{ queue: / })
  t.throws(() => work.serve('x', () => 1, { durable: true }), { code: 'ERR_OPTION' })
  t.equal(work.hasQueue, false)
})

t.test('a job does not use up an attempt if one of its calls fails because the peer is shutting down', async (t) => {
  const { peer, work } = await peerWith(t, await openQueue('memory:'))
  let calls = 0
  work.serve('inner', () => new Promise(() => void calls++))
  work.serve('outer', (_: unknown, call) => (calls === 0 ? work.request('inner') : call.attempt), { durable: true })
  await work.waitFor('inner')
  const token = await work.enqueue('outer', '', { attempts: 1 })
  await until(() => calls === 1)
  await peer.stop()
  await peer.start().ready()
  t.equal(await work.outcome(token), 1)
})

t.test('errors from outcome() set maybeExecuted if the job may have started', async (t) => {
  const { crew, work } = await crewWith()
  const maybe = async (token: string, options = {}): Promise<unknown> => {
    const { code, maybeExecuted } = await crew.error(work.outcome(token, options))
    return [code, maybeExecuted]
  }
  work.serve('runs', () => new Promise(() => undefined), { durable: true })
  const runs = await work.enqueue('runs')
  t.strictSame(await maybe(runs, { timeout: 10 }), ['ERR_TIMEOUT', true])
  t.strictSame(await maybe(runs, { signal: AbortSignal.abort() }), ['ERR_ABORTED', true])
  const late = await work.enqueue('late', '', { expiresAt: crew.sim.now() })
  work.serve('late', () => 1, { durable: true })
  t.strictSame(await maybe(late), ['ERR_TIMEOUT', false], 'the job never started')
  const waits = crew.watch(work.outcome(runs))
  await crew.settles(work.stop({ grace: 0 }))
  t.match(waits.error, { code: 'ERR_STOPPED', maybeExecuted: true })
})

t.test('jobs() does not list running jobs that have the same name but belong to another queue', async (t) => {
  const first = await peerWith(t, await openQueue('memory:'))
  const second = await peerWith(t, await openQueue('memory:'), [first.peer.name])
  await until(() => first.peer.livePeers().length === 1)
  let begun = 0
  for (const { peer, work } of [first, second]) {
    work.serve(
      'mail',
      async (_, call) => {
        await call.emit(peer.name)
        begun++
        await new Promise((resolve) => call.signal.addEventListener('abort', resolve))
      },
      { durable: true },
    )
    await work.enqueue('mail', 1)
  }
  await until(() => begun === 2)
  for (const { peer, work } of [first, second]) {
    const { jobs } = await work.jobs('mail', { state: 'running' })
    t.strictSame(
      jobs.map(({ progress }) => progress),
      [peer.name],
    )
  }
})

t.test('a worker that is still at capacity after pause() and resume() leaves new jobs to other workers', async (t) => {
  const { open } = memoryQueue()
  const first = await peerWith(t, await open())
  const second = await peerWith(t, await open(), [first.peer.name])
  const begun: string[] = []
  const serve = ({ peer, work }: typeof first): unknown =>
    work.serve(
      'long',
      async (_, call) => {
        begun.push(peer.name)
        await new Promise((resolve) => call.signal.addEventListener('abort', resolve))
      },
      { durable: true, concurrency: 2 },
    )
  const enqueue = (): Promise<string[]> => Promise.all([1, 2].map((n) => first.work.enqueue('long', n)))
  serve(first)
  await enqueue()
  await until(() => begun.length === 2)
  await first.work.pause('long')
  await first.work.resume('long')
  await enqueue()
  serve(second)
  await until(() => begun.length === 4)
  t.strictSame(begun.slice(2), [second.peer.name, second.peer.name])
})

t.test('a restarted peer consumes jobs again', async (t) => {
  const queue = await openQueue('memory:')
  const { peer, work } = await peerWith(t, queue)
  const attempts: number[] = []
  work.serve(
    'life',
    (_: unknown, call) => {
      attempts.push(call.attempt)
      if (attempts.length > 1) return 'second life'
      return new Promise((resolve) => call.signal.addEventListener('abort', resolve))
    },
    { durable: true },
  )
  const token = await work.enqueue('life', '')
  await until(() => attempts.length === 1)
  await peer.stop()
  await t.rejects(work.enqueue('life', ''), { code: 'ERR_STOPPED' })
  await peer.start().ready()
  t.equal(await work.outcome(token), 'second life')
  t.strictSame(attempts, [1, 1])
  await t.rejects(work.enqueue('life', new TelepathineError('ERR_KEY', 'x'), { priority: 1.5 }), { code: 'ERR_OPTION' })
})
