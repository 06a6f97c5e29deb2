import { once } from 'node:events'
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net'
import { setImmediate } from 'node:timers/promises'
import { connect, headers } from '@nats-io/transport-node'
import { jetstreamManager } from '@nats-io/jetstream'
import sinon from 'sinon'
import t from 'tap'
import { errorMessage } from '../../../lib/common/thrown.js'
import type { Engine } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { StreamClient } from '../../../lib/queue/jetstream/messages.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const job = (token: string) => ({
  token,
  service: 's',
  bytes: Uint8Array.of(1),
  delayMs: 0,
  priority: 0,
  isKeyed: false,
})

t.test(
  'while JetStream is disconnected, errors say why the last reconnection attempt failed',
  { skip: missing('nats-server') ?? false },
  async (t) => {
    const server = await nats()
    t.teardown(() => server.remove())
    const reconnects = { maxReconnectAttempts: -1, reconnectTimeWait: 20, ignoreAuthErrorAbort: true }
    const nc = await connect({ servers: server.url, user: 'app', pass: 'old-secret', ...reconnects })
    t.teardown(() => nc.close())
    const messages = new StreamClient(nc, await jetstreamManager(nc), headers, 'q')
    // Use an error that the client doesn't retry, so that `withRetry()` rejects immediately.
    const refusal = Object.assign(new Error('refused'), { code: 10_003 })
    const reaches = (expected: string): Promise<void> =>
      until(async () => (await messages.withRetry(() => Promise.reject(refusal)).catch(errorMessage)) === expected)

    await server.kill()
    await reaches('JetStream: refused; reconnecting failed: connection refused')
    await server.start(['--user', 'app', '--pass', 'new-secret'])
    await reaches('JetStream: refused; reconnecting failed: Authorization Violation')
    await server.kill()
    await server.start(['--user', 'app', '--pass', 'old-secret'])
    await reaches('JetStream: refused')
    t.pass('the reason follows the outage')
  },
)

t.test(
  'a request succeeds although several connections in a row close during the login',
  { skip: missing('nats-server') ?? false },
  async (t) => {
    const server = await nats()
    t.teardown(() => server.remove())
    let loginsToInterrupt = 0
    let latest: Socket | undefined
    const proxy = createServer((near) => {
      latest = near
      const far = createConnection(Number(new URL(server.url).port), '127.0.0.1')
      const close = (): void => [near, far].forEach((socket) => socket.destroy())
      for (const socket of [near, far]) socket.on('error', close).on('close', close)
      far.pipe(near)
      if (loginsToInterrupt === 0) {
        near.pipe(far)
        return
      }
      // The client sends its login after it has received the server's greeting.
      near.once('data', () => {
        loginsToInterrupt--
        close()
      })
    }).listen(0, '127.0.0.1')
    t.teardown(() => void proxy.close())
    await once(proxy, 'listening')
    const url = `nats://127.0.0.1:${(proxy.address() as AddressInfo).port}`
    const engine = await open(url, { name: 'q', keepMs: 60_000 })
    t.teardown(() => engine.close())

    loginsToInterrupt = 3
    latest!.destroy()
    t.equal(await engine.add(job('j')), 'stored')
    t.equal(loginsToInterrupt, 0)
  },
)

/** Operations that first have to set something up on the server. */
const firstUses: Record<string, (engine: Engine, name: string) => Promise<unknown>> = {
  'job name': (engine, name) => engine.add(job(name)),
  'optional stream': (engine, name) => engine.records!.replace({ name, revision: 0, bytes: Uint8Array.of(1) }, []),
}
for (const [kind, use] of Object.entries(firstUses)) {
  t.test(
    `during an outage, a request doesn't inherit the deadline of an earlier one for the same ${kind}`,
    { skip: missing('nats-server') ?? false },
    async (t) => {
      const server = await nats()
      t.teardown(() => server.remove())
      const engine = await open(server.url, { name: 'q', keepMs: 60_000 })
      t.teardown(() => engine.close())
      await server.kill()
      // The first request starts an hour ago, so its deadline has passed when its first attempt fails.
      const anHourAgo = Date.now() - 3_600_000
      const past = sinon.stub(Date, 'now').returns(anHourAgo)
      const early = use(engine, 'early')
      await setImmediate()
      past.restore()
      const late = use(engine, 'late')
      await Promise.all([t.rejects(early, { code: 'ERR_QUEUE' }).then(() => server.start()), t.resolves(late)])
    },
  )
}
