import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { Delivery } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('nats-server') ?? false
const outcome = Uint8Array.of(1)

t.test('when the server crashes just after messages were deleted', { skip }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())

  /** Opens a queue, and a separate raw connection to the server. */
  const opened = async (t: Test, name: string) => {
    const engine = await open(server.url, { name, keepMs: 60_000 })
    const nc = await connect({ servers: server.url })
    const close = async (): Promise<void> => void (await Promise.all([engine.close(), nc.close()]))
    t.teardown(close)
    const { streams } = await jetstreamManager(nc)
    const add = async (...tokens: readonly string[]): Promise<void> => {
      for (const token of tokens) {
        await engine.add({ token, service: 's', bytes: new Uint8Array(10), delayMs: 0, priority: 0, isKeyed: true })
      }
    }
    /** Adds jobs, and resolves to their deliveries. */
    const hold = async (...tokens: readonly string[]): Promise<Delivery[]> => {
      const deliveries: Delivery[] = []
      const consumer = await engine.consume('s', tokens.length, (delivery) => deliveries.push(delivery))
      await add(...tokens)
      await until(() => deliveries.length === tokens.length)
      await consumer.stop()
      return deliveries
    }
    return {
      engine,
      streams,
      add,
      hold,
      bury: async (...tokens: readonly string[]) => {
        for (const delivery of await hold(...tokens)) await engine.bury(delivery, outcome)
        await until(async () => (await streams.info(`${name}_jobs`)).state.messages === 0)
      },
      /**
       * Makes NATS 2.9 write the stream's index, which it does after a purge. Deletions in the next 500 ms are missing
       * from that index.
       */
      writeIndex: async (kind: 'jobs' | 'dead') => {
        const filter = `${name}.${kind === 'jobs' ? 'job' : kind}.other.other`
        await nc.request(filter)
        await streams.purge(`${name}_${kind}`, { filter })
      },
      known: async (...tokens: readonly string[]) => {
        const stored = await Promise.all(
          tokens.map((token) => streams.getMessage(`${name}_jobs`, { last_by_subj: `${name}.job.*.${token}` })),
        )
        return tokens.filter((_, at) => stored[at] !== null)
      },
      restart: async () => {
        await close()
        await server.kill()
        await server.start()
      },
    }
  }

  await t.test('cancelling a job does not lose other waiting jobs', async (t) => {
    const before = await opened(t, 'waiting')
    await before.add('first', 'cancelled', 'third', 'fourth')
    await before.writeIndex('jobs')
    await before.engine.control?.cancel('cancelled', outcome)
    await before.restart()
    const { engine, add, known } = await opened(t, 'waiting')
    t.match(await engine.depths(), [{ waiting: 3 }])
    await engine.control?.cancel('first', outcome)
    await add('fifth')
    t.strictSame(await known('first', 'cancelled', 'third', 'fourth', 'fifth'), ['third', 'fourth', 'fifth'])
  })

  await t.test('cancelling an old job does not lose the most recently added job', async (t) => {
    const before = await opened(t, 'last')
    const [, done] = await before.hold('cancelled', 'done')
    await before.engine.finish(done as Delivery, outcome)
    await until(async () => (await before.known('done')).length === 0)
    // With this many jobs, the server scans the messages instead of its subject index.
    const others = Array.from({ length: 33 }, (_, n) => `other${n}`)
    await before.add(...others)
    await before.writeIndex('jobs')
    await before.engine.control?.cancel('cancelled', outcome)
    await before.add('last')
    await before.restart()
    const { engine, streams, known } = await opened(t, 'last')
    const started = () => streams.getMessage('last_leases', { last_by_subj: 'last.started' })
    await until(async () => (await started())?.header.has('Swept') === true)
    await Promise.all(others.map(async (token) => engine.control?.cancel(token, outcome)))
    t.strictSame(await known('cancelled', 'last'), ['last'])
  })

  await t.test('discarded and retried dead letters do not reappear, and the others are kept', async (t) => {
    const before = await opened(t, 'letters')
    await before.bury('first', 'discarded', 'revived', 'fourth')
    await before.writeIndex('dead')
    await before.engine.discard('discarded', outcome)
    await before.engine.revive('revived')
    await before.restart()
    const { engine, bury } = await opened(t, 'letters')
    const letters = async (): Promise<string[]> => (await engine.dead('s', 10)).map(({ token }) => token)
    t.strictSame(await letters(), ['first', 'fourth'])
    t.equal(await engine.outcome('revived'), undefined)
    await engine.control?.cancel('revived', outcome)
    await engine.discard('first', outcome)
    await bury('fifth')
    t.strictSame(await letters(), ['fourth', 'fifth'])
  })

  await t.test('a job in a recreated stream is kept, even if a deleted job had the same sequence number', async (t) => {
    const before = await opened(t, 'anew')
    await before.add('cancelled')
    await before.engine.control?.cancel('cancelled', outcome)
    await before.streams.delete('anew_jobs')
    await before.restart()
    const between = await opened(t, 'anew')
    await between.add('new')
    await between.restart()
    t.strictSame(await (await opened(t, 'anew')).known('new'), ['new'])
  })
})
