import { randomBytes } from 'node:crypto'
import { setMaxListeners } from 'node:events'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { maxLinks, maxArgumentBytes } from '../../../lib/queue/postgres/sql/define.js'
import { toJobArgument } from '../../../lib/queue/postgres/wire.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { after, failure, job, receiving, success, TestSchema } from './fixtures/engines.js'

const first = async (received: readonly Delivery[]): Promise<Delivery> => {
  await until(() => received.length > 0)
  return received[0] as Delivery
}
const lock = (engine: Engine, signal = new AbortController().signal, lost: (why: string) => void = () => undefined) =>
  engine.locks?.lock({ name: 'l', signal, lost })
const tryLock = (engine: Engine) => lock(engine, AbortSignal.abort())

t.test('batched statements on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const newSchema = (): TestSchema => new TestSchema(server.url)

  await t.test('a job with a dependency is counted as delayed while its inbox table row is locked', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    await tap.engine.add(job('first'))
    tap.cut()
    const client = await schema.connect()
    t.teardown(() => client.end())
    const args = { process: tap.engine.notices.process, jobs: [toJobArgument(job('second', after('first')))] }
    await schema.sql('select from @.stage#($1, null)', [JSON.stringify(args)])
    await client.query(schema.expand('begin; select from @.inbox for update'))
    const rows = await schema.sql<{ depths: unknown[] }>(`select @.depths#('{}', null) as depths`)
    t.strictSame(rows[0]?.depths.slice(1), [1, 1, 0, 0])
  })

  await t.test('jobs that depend on a retried job are counted as delayed until it succeeds', async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    await engine.add(job('first'))
    await schema.sql(`update @.jobs set state = 'dead'`)
    for (const token of ['untaken', 'retried']) await engine.add(job(token, after('first')))
    await schema.sql(`update @.jobs set state = 'dead' where token = 'retried'`)
    for (const token of ['first', 'retried']) t.ok(await engine.revive(token))
    t.notOk(await engine.revive('first'))
    t.match(await engine.depths(), [{ waiting: 1, delayed: 2 }])
    const received = await receiving(engine)
    await engine.finish(await first(received), success)
    await until(() => received.length === 3)
  })

  t.test('with 128 jobs in flight, batching needs at most one statement per two jobs', async (t) => {
    const [producer, worker] = await newSchema().pair(t)
    await worker.engine.consume('s', 128, (delivery) => void worker.engine.finish(delivery, success))
    let jobs = 0
    const run = async (): Promise<void> => {
      while (jobs < 2_000) {
        const token = `job-${jobs++}`
        const done = deferred<unknown>()
        await producer.engine.add(job(token))
        const end = await producer.engine.watch(token, done.resolve)
        await done.promise.then(end)
      }
    }
    await Promise.all(Array.from({ length: 128 }, run))
    t.ok(producer.statements + worker.statements <= jobs / 2, `${producer.statements + worker.statements} statements`)
  })

  t.test('a job does not use up an attempt if the response that delivers it is lost', async (t) => {
    const tap = await newSchema().open(t)
    await tap.engine.add(job('a'))
    tap.loseAnswer('wants')
    const received = await receiving(tap.engine)
    t.match(await first(received), { token: 'a', attempt: 1 })
  })

  t.test("repeating requeue() after a lost response does not affect the job's next delivery", async (t) => {
    const tap = await newSchema().open(t)
    await tap.engine.add(job('a'))
    const received = await receiving(tap.engine)
    const delivery = await first(received)
    tap.loseAnswer('requeue')
    await t.rejects(tap.engine.requeue(delivery, 0, 'counted'), { code: 'ERR_QUEUE' })
    await until(() => received.length === 2)
    await tap.engine.requeue(delivery, 0, 'counted')
    t.match(await tap.engine.depths(), [{ waiting: 0, running: 1 }])
    t.strictSame(
      received.map(({ attempt }) => attempt),
      [1, 2],
    )
  })

  t.test('a poll that reaches the server after timing out does not requeue newly delivered jobs', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    let late = ''
    tap.intercept = (args, send) => {
      if (!args.includes('"is_look":true')) return send()
      tap.intercept = undefined
      late = args
      return Promise.reject(new Error('late'))
    }
    await until(() => late !== '')
    await tap.engine.add(job('a'))
    await first(await receiving(tap.engine))
    await schema.sql('select @.step#($1, null)', [late])
    t.strictSame(await schema.sql('select state, turn from @.jobs'), [{ state: 'held', turn: 1 }])
  })

  t.test('a process that refuses connections has its jobs redelivered, but keeps its locks', async (t) => {
    const [gone, heir] = await newSchema().pair(t)
    await Promise.all(['begun', 'parked'].map((token) => gone.engine.add(job(token))))
    const held = await receiving(gone.engine)
    await until(() => held.length === 2)
    await gone.engine.control.park(held[1] as Delivery)
    await gone.engine.directory.announce('gone')
    await lock(gone.engine)
    gone.cut()
    const received = await receiving(heir.engine)
    heir.engine.lost()
    await heir.engine.directory.announce('heir')
    t.equal(received.length, 0, 'a silent peer keeps its jobs')
    heir.engine.notices.refused(gone.engine.notices.process)
    await until(() => received.length === 2)
    t.match(received, [
      { token: 'begun', attempt: 2, isPossibleRedelivery: false },
      { token: 'parked', attempt: 1 },
    ])
    t.equal(await tryLock(heir.engine), undefined)
    t.strictSame(await heir.engine.directory.peers(), ['heir'])

    // Simulate a process that was alive all along, behind a firewall that refused connections to it.
    gone.intercept = undefined
    await gone.engine.bury(held[1] as Delivery, failure)
    await gone.engine.finish(held[0] as Delivery, success)
    await heir.engine.finish(received[0] as Delivery, failure)
    t.same([...((await heir.engine.outcome('begun')) ?? [])], [...success], 'the first outcome stays')
    t.equal(await heir.engine.outcome('parked'), undefined, 'only the present holder buries a job')
  })

  t.test("when a process's lease expires, its jobs use up an attempt and are marked as redeliveries", async (t) => {
    const schema = newSchema()
    const [silent, heir] = await schema.pair(t)
    const { process } = silent.engine.notices
    const evict = () => schema.sql('select @.evict#($1, null)', [{ process, why: 'expired' }])
    await silent.engine.add(job('a'))
    await first(await receiving(silent.engine))
    silent.cut()
    t.strictSame(await evict(), [], 'its lease was renewed meanwhile')
    await schema.sql('update @.processes set expires = 0 where id = $1', [process])
    await evict()
    const delivery = await first(await receiving(heir.engine))
    t.match(delivery, { attempt: 2, isPossibleRedelivery: true })
    t.equal(await heir.engine.isCurrent(delivery), true)
    await heir.engine.control.cancel('a', failure)
    t.equal(await heir.engine.isCurrent(delivery), false)
  })

  t.test("when a lock holder's lease expires, another process gets the lock and the holder is notified", async (t) => {
    const schema = newSchema()
    const [holder, heir] = await schema.pair(t)
    const reasons: string[] = []
    const held = await lock(holder.engine, undefined, (why) => reasons.push(why))
    holder.cut()
    await schema.sql('update @.processes set expires = 0 where id = $1', [holder.engine.notices.process])
    t.ok(((await lock(heir.engine))?.token ?? 0) > (held?.token ?? Infinity))
    holder.intercept = undefined
    await until(() => reasons.length === 1)
    await held?.release()
    t.equal(await tryLock(holder.engine), undefined, 'the late release frees nothing')
  })

  t.test('a lock is released if the response that granted it was lost', async (t) => {
    const [one, other] = await newSchema().pair(t)
    one.loseAnswer('tried_locks')
    await t.rejects(lock(one.engine) as Promise<unknown>, { code: 'ERR_QUEUE' })
    t.ok(await lock(other.engine))
  })

  t.test('a lock request is still granted if its row is deleted while it waits', async (t) => {
    const schema = newSchema()
    const [holder, waiter] = await schema.pair(t)
    const held = await lock(holder.engine)
    const waits = [1, 2].map(async () => (await lock(waiter.engine))?.release().then(() => 'held'))
    await waiter.engine.outcome('any')
    await schema.sql('delete from @.locks where process = $1 and id = 1', [waiter.engine.notices.process])
    await held?.release()
    t.strictSame(await Promise.all(waits), ['held', 'held'])
  })

  t.test('finishing a job unblocks all dependent jobs, even if that takes several statements', async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    await engine.add(job('root'))
    const waiters = Array.from({ length: 1_100 }, (_, n) => job(`w${n}`, { service: 'w', ...after('root') }))
    await Promise.all(waiters.map((each) => engine.add(each)))
    await schema.sql(`update @.jobs set due = 4e12, since = 0 where state = 'blocked'`)
    await engine.finish(await first(await receiving(engine)), success)
    await until(async () => (await engine.depths())[0]?.waiting === waiters.length)
    t.strictSame(await schema.sql('select from @.nudges'), [])
  })

  t.test('statements stay small when jobs have 1,000 dependencies each', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    const { engine } = tap
    const parts = Array.from({ length: 1_000 }, (_, n) => `part ${n}`)
    await Promise.all(parts.map((token) => engine.add(job(token))))
    let mostSums = 0
    tap.intercept = (args, send) => ((mostSums = Math.max(mostSums, args.split('"sum ').length - 1)), send())
    await Promise.all([1, 2, 3, 4, 5, 6].map((n) => engine.add(job(`sum ${n}`, { service: 'w', ...after(...parts) }))))
    t.equal(mostSums, 1)

    tap.cut()
    const client = await schema.connect()
    t.teardown(() => client.end())
    const step = `select from @.step#('{"is_look": false}', null)`
    const read = `select pg_stat_get_xact_tuples_returned('@.links_pkey'::regclass)::integer as entries`
    const script = `begin; select from @.jobs where service = 'w' for update;
      update @.jobs set state = 'done' where token = 'part 0'; insert into @.nudges values (1, 'part 0', 0);
      ${step}; ${read}; select from @.links; rollback`
    const results = (await client.query(schema.expand(script))) as unknown as { rows: { entries: number }[] }[]
    t.equal(results[6]?.rows.length, 6 * 999)
    t.ok((results[5]?.rows[0]?.entries ?? Infinity) <= 6 * 50, `${results[5]?.rows[0]?.entries} links read`)

    tap.intercept = undefined
    const sums = await receiving(engine, 10, 'w')
    await engine.consume('s', 100, (delivery) => void engine.finish(delivery, success).catch(() => undefined))
    await until(() => sums.length === 6)
    t.strictSame(await schema.sql(`select from @.jobs where service = 's' and state <> 'done'`), [])
  })

  t.test("a job still sees that its dependency failed after the dependency's row has been deleted", async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    await engine.add(job('cancelled'))
    await engine.control.cancel('cancelled', failure)
    await engine.add(job('heir', after('cancelled')))
    await schema.sql(`delete from @.jobs where token = 'cancelled'`)
    const readiness = engine.control.readiness(await first(await receiving(engine)), { tokens: [], expiresAt: 0 })
    t.strictSame(await readiness, { failed: 'cancelled' })
    t.strictSame(await engine.add(job('late', after('heir', 'cancelled'))), { unknown: 'cancelled' })
  })

  t.test('listing, counting and releasing jobs work when the rows span several pages of results', async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    const gone = '00000000-0000-4000-8000-000000000000'
    await schema.sql(`insert into @.jobs (token, id, due, rank, state, service, bytes, holder, outcome)
      select 'j' || n, n, 4e12, 10, case when n <= 1500 then 'held' when n <= 3000 then 'dead' else 'ready' end,
        (array['s', 'other'])[1 + (n > 10000)::integer]::bytea, '', '${gone}', '' from generate_series(1, 54000) n;
      insert into @.entries select 'g', n::text::bytea, 1, 0, '' from generate_series(1, 2001) n`)
    const sorted = async () => (await engine.depths()).sort((one, other) => one.waiting - other.waiting)
    t.match(await sorted(), [{ waiting: 7_000, running: 1_500, dead: 1_500 }, { waiting: 44_000 }])
    const page = await engine.lists.page('s', 'waiting', 2_000, undefined)
    t.match(page, { jobs: { length: 2_000, 1_999: { token: 'j5000' } }, next: '10-5000' })
    const lists = [await engine.lists.held('s'), await engine.dead('s', Infinity)]
    t.strictSame(
      lists.map((jobs) => new Set(jobs.map(({ token }) => token)).size),
      [1_500, 1_500],
    )
    t.equal((await engine.values.all('g')).size, 2_001)
    const { mark } = (await engine.records.changes?.(undefined)) ?? {}
    await schema.sql(`insert into @.rules select n::text::bytea, true from generate_series(1, 10001) n;
      insert into @.entries select '', service, 1, txid_current(), '' from @.rules`)
    t.equal((await engine.control.rules()).paused.size, 10_001)
    t.equal(new Set((await engine.records.changes?.(mark))?.names).size, 10_001)
    engine.notices.refused(gone)
    await until(async () => (await sorted())[0]?.waiting === 8_500)
  })

  t.test('a process can claim 12,000 jobs, which are tracked in groups of at most 10,000', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    const insert = `insert into @.jobs (token, id, due, rank, state, service, bytes, holder)
      select $1::text || n, nextval('@.serials'), 0, 10, $2, 's', '', $4 from generate_series(1, $3) n`
    const received = await receiving(tap.engine, Infinity)
    await schema.sql(insert, ['j', 'ready', 12_000, null])
    await until(() => received.length === 12_000)
    const holders = await schema.sql<{ holder: string; count: number }>(
      'select holder, count(*)::integer from @.jobs group by holder order by holder',
    )
    t.match(holders, { length: 2, 0: { holder: tap.engine.notices.process, count: 10_000 } })
    t.match(await tap.engine.depths(), [{ running: 12_000 }])
    t.equal(
      (await tap.engine.lists.held('s')).map(({ token }) => token).join(),
      received.map(({ token }) => token).join(),
    )
    t.equal(await tap.engine.isCurrent(received.at(-1) as Delivery), true)

    let most = 0
    tap.intercept = (args, send) => {
      if (args.includes('"held":[')) most = Math.max(most, (JSON.parse(args) as { held: string[] }).held.length)
      return send()
    }
    for (const [at, { holder }] of holders.entries()) await schema.sql(insert, [`stray ${at} `, 'held', 1, holder])
    await until(() => received.length >= 12_002)
    const again = received.slice(12_000).map(({ token }) => token)
    t.strictSame([again.sort(), most], [['stray 0 1', 'stray 1 1'], 10_000])
    await tap.engine.close()
    t.strictSame(await schema.sql(`select from @.jobs where state <> 'ready'`), [])
  })

  t.test("a poll releases a process's orphaned locks, but only those in the given ID range", async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    const { process } = tap.engine.notices
    await tap.engine.close()
    await schema.sql(`insert into @.locks select $1, n, n::text::bytea, n, n from generate_series(1, 6) n`, [process])
    const look = { process, number: 1, is_look: true, known_locks: [2, 4], locks_from: 2, locks_below: 5 }
    await schema.sql('select @.step#($1, null)', [look])
    t.strictSame(await schema.sql('select array_agg(id::integer order by id) ids from @.locks'), [
      { ids: [1, 2, 4, 5, 6] },
    ])
  })

  for (const [fate, way] of [
    ['done', 'directly'],
    ['failed', 'directly'],
    ['failed', 'through the inbox'],
  ] as const) {
    t.test(`dependent jobs are updated in batches when a ${fate} job's key is reused ${way}`, async (t) => {
      const schema = newSchema()
      const tap = await schema.open(t)
      await schema.sql(`create table @.touched (by bigint);
        create function @.touch() returns trigger language plpgsql
          as $$begin insert into @.touched values (txid_current()); return null; end$$;
        create trigger touch after update or delete on @.links for each row execute function @.touch();
        insert into @.links select 'w' || n, 'k' from generate_series(1, 6000) n;
        insert into @.jobs (token, id, due, since, rank, state, service, bytes)
        select 'w' || n, n, 4e12, 0, 10, 'blocked', 'w', '' from generate_series(1, 6000) n;
        insert into @.jobs (token, id, due, rank, state, service)
        values ('k', 0, extract(epoch from clock_timestamp()) * 1000 - 1, 10, '${fate}', 's')`)
      const keyed = job('k', { isKeyed: true })
      if (way === 'directly') {
        t.strictSame(await Promise.all([keyed, job('heir', after('k'))].map((it) => tap.engine.add(it))), [
          'stored',
          'stored',
        ])
        t.strictSame(await schema.sql(`select state from @.jobs where token = 'heir'`), [{ state: 'blocked' }])
      } else {
        await schema.sql('select @.stage#($1, null)', [
          { process: tap.engine.notices.process, jobs: [toJobArgument(keyed)] },
        ])
        t.ok(await tap.engine.control.cancel('k', failure))
      }
      const [{ most } = { most: Infinity }] = await schema.sql<{ most: number }>(
        'select count(*)::integer as most from @.touched group by by order by 1 desc',
      )
      t.ok(most <= 2 * maxLinks, `${most} links in one statement`)
      const left = await schema.sql(
        `select is_failed, count(*)::integer from @.links where waiter <> 'heir' group by 1`,
      )
      t.strictSame(left, fate === 'done' ? [] : [{ is_failed: true, count: 6_000 }])
      await until(async () => (await tap.engine.depths()).some(({ waiting }) => waiting === 6_000))
    })
  }

  t.test('a large blob is written in chunks, is visible only when complete, and is fully deleted', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    const { engine } = tap
    const blob = randomBytes(3 * maxArgumentBytes + 1)
    const sizes = async () =>
      (await schema.sql<{ length: number }>('select length(bytes) from @.blobs order by id')).map(
        ({ length }) => length,
      )
    tap.loseAnswer('"piece":2')
    await t.rejects(engine.putBlob('b', blob, false), { code: 'ERR_QUEUE' })
    t.equal(await engine.blob('b'), undefined)
    await engine.putBlob('b', blob, false)
    t.strictSame(await sizes(), [maxArgumentBytes, maxArgumentBytes, maxArgumentBytes, 1])
    t.strictSame(await schema.sql('select from @.blobs where expires is not null'), [])
    t.ok(blob.equals((await engine.blob('b')) as Uint8Array))
    await engine.putBlob('b', blob.subarray(1), false)
    t.ok(blob.subarray(1).equals((await engine.blob('b')) as Uint8Array))
    await engine.dropBlob('b')
    t.equal(await engine.blob('b'), undefined)
    await until(async () => (await sizes()).length === 0)
  })

  t.test('concurrent cancellations are batched, and each gets its own result', async (t) => {
    const tap = await newSchema().open(t)
    const sizes = Array.from({ length: 500 }, (_, n) => (n < 8 ? 200_000 + n : n))
    await Promise.all(sizes.map((size) => tap.engine.add(job(`j${size}`, { bytes: Buffer.alloc(size) }))))
    const before = tap.statements
    const found = await Promise.all([...sizes, 8, 0].map((size) => tap.engine.control.cancel(`j${size}`, failure)))
    t.strictSame(
      found.map((bytes) => bytes?.length),
      [...sizes, undefined, undefined],
    )
    t.ok(tap.statements - before < 100, `${tap.statements - before} statements`)
  })

  t.test('no statement uploads more than 600 kB, even under a burst of writes', async (t) => {
    const tap = await newSchema().open(t)
    const { engine } = tap
    let most = 0
    tap.intercept = (args, send, { values }) => {
      most = Math.max(most, args.length + ((values?.[1] as Buffer | undefined)?.length ?? 0))
      return send()
    }
    const sizes = [...Array.from({ length: 1_000 }, () => 1_000), 200_000, 200_000, 200_000]
    await Promise.all(sizes.map((size, n) => engine.add(job(`j${n}`, { bytes: Buffer.alloc(size) }))))
    const received = await receiving(engine, Infinity)
    await until(() => received.length === sizes.length)
    await Promise.all(received.map((delivery) => engine.finish(delivery, delivery.bytes)))
    await Promise.all(sizes.map((size, n) => engine.values.replace('g', `k${n}`, 0, Buffer.alloc(size))))
    await engine.putBlob('b', Buffer.alloc(2_000_000), false)
    t.ok(most < 600_000, `${most} bytes`)
  })

  t.test('a burst of blob writes does not block a value read', async (t) => {
    const { engine } = await newSchema().open(t)
    let stored = 0
    const burst = Array.from({ length: 100 }, (_, n) => engine.putBlob(`b${n}`, success, true).then(() => stored++))
    await engine.values.get('g', 'k')
    t.ok(stored < 50, `after ${stored} blobs`)
    await Promise.all(burst)
  })

  t.test('releasing a lock works even if the request is batched with a poll', async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    const released = (await lock(engine))?.release()
    engine.notices.receive({ services: [], tokens: [], locks: [], hasCancelled: true })
    await released
    t.strictSame(await schema.sql('select from @.locks'), [])
  })

  t.test('700 concurrent requests for different locks are granted, with distinct fencing tokens', async (t) => {
    const { engine } = await newSchema().open(t)
    const request = { signal: new AbortController().signal, lost: t.fail }
    setMaxListeners(0, request.signal)
    const held = await Promise.all(
      Array.from({ length: 700 }, (_, n) => engine.locks.lock({ name: `l${n}`, ...request })),
    )
    t.equal(new Set(held.map((each) => each?.token)).size, 700)
    await Promise.all(held.map(async (each) => each?.release()))
  })

  t.test('a delayed job that becomes ready is delivered, even while a long transaction blocks vacuum', async (t) => {
    const schema = new TestSchema(await server.fresh())
    const tap = await schema.open(t)
    const client = await schema.connect()
    t.teardown(() => client.end())
    await client.query('begin isolation level repeatable read; select 1')
    await tap.engine.add(job('old', { delayMs: 600_000 }))
    await schema.sql(`insert into @.jobs (token, id, due, rank, state, service)
      select 'j' || n, nextval('@.serials'), 4e12, 10, 'ready', 's' from generate_series(1, 10000) n;
      update @.jobs set state = 'done' where state = 'ready'`)
    let shortcuts = 0
    tap.intercept = (args, send) => ((shortcuts += Number(args.includes('"floors"'))), send())
    const received = await receiving(tap.engine, Infinity)
    const isEnough = (n: number): boolean => n > 11 && shortcuts >= 3
    for (let n = 1; !isEnough(n); n++) {
      await tap.engine.add(job(`new ${n}`, { priority: n % 11 }))
      await until(() => received.length === n)
    }
    await schema.sql(`update @.jobs set state = 'ready' where token = 'old'`)
    await t.resolves(until(() => received.at(-1)?.token === 'old'))
  })

  t.test('an idempotency key is reusable once its outcome has expired, even before the row is deleted', async (t) => {
    const schema = newSchema()
    const { engine } = await schema.open(t)
    const keyed = job('k', { isKeyed: true })
    t.strictSame(await Promise.all([engine.add(keyed), engine.add(keyed)]), ['stored', 'dropped'])
    await engine.control.cancel('k', failure)
    t.equal(await engine.add(keyed), 'dropped')
    await schema.sql('update @.jobs set due = extract(epoch from now()) * 1000 - 1')
    t.equal(await engine.add(keyed), 'stored')
  })

  t.test('two processes do not deadlock when they reuse the idempotency keys of interdependent jobs', async (t) => {
    const schema = newSchema()
    const taps = await schema.pair(t)
    const errors: unknown[] = []
    // Each job `w<n>` depends on job `p<n>`. For every pair, one process reuses the key of `p<n>` while the other
    // reuses the key of `w<n>`, so that each process needs rows that the other one locks.
    await schema.sql(`insert into @.links select 'w' || n, 'p' || n from generate_series(0, 999) n;
      insert into @.jobs (token, id, due, since, rank, state, service) select kind || n, 0,
        extract(epoch from now()) * 1000 - 1, 0, 0, 'done', 's'
      from generate_series(0, 999) n, unnest('{p,w}'::text[]) kind`)
    const adds = taps.flatMap((tap, at) => {
      tap.intercept = (_, send) => send().catch((error: unknown) => Promise.reject(errors[errors.push(error) - 1]))
      return Array.from({ length: 1_000 }, (_, n) =>
        tap.engine.add(job(`${'pw'[(n + at) % 2]}${n}`, { isKeyed: true })),
      )
    })
    t.strictSame([new Set(await Promise.all(adds)), errors], [new Set(['stored']), []])
  })

  t.test('stores jobs, outcomes and blobs that exceed the statement size limit', async (t) => {
    const { engine } = await newSchema().open(t)
    const bytes = Buffer.alloc(1_100_000, 'abc')
    await Promise.all(['a', 'b'].map((token) => engine.add(job(token, { bytes }))))
    const received = await receiving(engine)
    await until(() => received.length === 2)
    await Promise.all(received.map((delivery) => engine.finish(delivery, delivery.bytes)))
    await engine.putBlob('blob', bytes, false)
    const found = await Promise.all([engine.outcome('a'), engine.outcome('b'), engine.blob('blob')])
    t.ok(found.every((each) => each !== undefined && bytes.equals(each)))
  })

  t.test('changes() returns the names of changed records, or undefined after a record is deleted', async (t) => {
    const { records } = (await newSchema().open(t)).engine
    let mark: string | undefined
    const changed = async () => {
      const changes = await records.changes?.(mark)
      mark = changes?.mark
      return changes?.names
    }
    await records.replace({ name: 'old', revision: 0, bytes: success }, [])
    t.strictSame([await changed(), await changed()], [undefined, []])
    const revision = (await records.replace({ name: '\0new', revision: 0, bytes: success }, [])) as number
    t.strictSame([await changed(), await changed()], [['\0new'], []])
    await records.replace({ name: '\0new', revision, bytes: undefined }, [])
    t.strictSame([await changed(), await changed()], [undefined, []])
  })

  t.test('a statement avoids a full scan of the jobs table, even with stale planner statistics', async (t) => {
    const schema = newSchema()
    const tap = await schema.open(t)
    const received = await receiving(tap.engine, 1)
    await schema.sql(`alter table @.jobs set (autovacuum_enabled = off); analyze @.jobs;
      insert into @.jobs (token, id, due, rank, state, service, bytes)
      select 'j' || n, nextval('@.serials'), 4e12 + n, 10, (array['ready', 'delayed', 'dead', 'done'])[1 + n % 4],
        (array['s', 'other', 'third'])[1 + n % 3]::bytea, repeat('x', 200)::bytea from generate_series(1, 60000) n`)
    const delivery = await first(received)
    let pages = Infinity
    tap.intercept = async (args, send) => {
      if (!args.includes('finish')) return send()
      const look = JSON.stringify({ ...JSON.parse(args), is_look: true, sweeps: true, held: [], reads: ['j1'] })
      // Run the statement once first, to warm up the connection's caches.
      const call = `select from @.step#('${look}', null)`
      const explained = `begin; ${call}; rollback; begin; explain (analyze, buffers, format json) ${call}; rollback`
      const client = await schema.connect()
      const results = (await client.query(schema.expand(explained))) as unknown as { rows: unknown[] }[]
      await client.end()
      const plan = JSON.stringify(results[4]?.rows)
      pages = Number(/Shared Hit Blocks":(\d+)/.exec(plan)?.[1]) + Number(/Shared Read Blocks":(\d+)/.exec(plan)?.[1])
      return send()
    }
    const added = tap.engine.add(job('new', { isKeyed: true, ...after('j1') }))
    await Promise.all([added, tap.engine.finish(delivery, success)])
    t.ok(pages < 250, `${pages} of some 2,500 pages`)
  })
})
