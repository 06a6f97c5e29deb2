import { jetstream } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import type { EngineLock } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

t.test('locks on JetStream', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())
  const nc = await connect({ servers: server.url })
  t.teardown(() => nc.close())

  /** Simulates a separate process. Resolves to a function that tries to acquire a lock without waiting. */
  const process = async (t: Test): Promise<(name: string) => Promise<EngineLock | undefined>> => {
    const engine = await open(server.url, { name: 'q', keepMs: 60_000 })
    t.teardown(() => engine.close())
    return (name) =>
      requireCapability(engine, 'locks', 'lock').lock({ name, signal: AbortSignal.abort(), lost: () => undefined })
  }
  const subjectOf = (name: string): string => `q.lock.${Buffer.from(name).toString('base64url')}`
  const store = (name: string, holder: string, leaseMs: number): Promise<unknown> =>
    jetstream(nc).publish(subjectOf(name), JSON.stringify({ version: 1, token: 9e15, holder, leaseMs }))
  await (await (await process(t))('first'))?.release()

  await t.test("a dead holder's lock can be acquired without waiting once its lease has expired", async (t) => {
    const tryLock = await process(t)
    await store('long', 'dead', 3_600_000)
    t.equal(await tryLock('long'), undefined)
    const sentAt = performance.now()
    await store('short', 'dead', 300)
    let lock: EngineLock | undefined
    await until(async () => (lock = await tryLock('short')) !== undefined)
    t.ok(performance.now() - sentAt >= 300)
    t.equal(lock?.token, 9e15 + 1)
    await lock?.release()
  })

  await t.test('a responsive holder keeps its lock even if the server considers its lease expired', async (t) => {
    const [first, second] = [await process(t), await process(t)]
    const lock = await first('kept')
    const manager = await jetstream(nc).jetstreamManager()
    const stored = await manager.streams.getMessage('q_locks', { last_by_subj: subjectOf('kept') })
    // Simulate a jump in the server's clock: the lease looks old to the server, but new to a process that sees it for
    // the first time.
    await store('kept', stored?.json<{ holder: string }>().holder ?? '', 1_500)
    await store('beside', 'dead', 1_500)
    let beside: EngineLock | undefined
    await until(async () => (beside = await second('beside')) !== undefined)
    t.equal(await second('kept'), undefined)
    await Promise.all([lock?.release(), beside?.release()])
  })
})
