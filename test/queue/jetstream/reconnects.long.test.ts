import { connect, headers } from '@nats-io/transport-node'
import { jetstreamManager } from '@nats-io/jetstream'
import t from 'tap'
import { errorMessage } from '../../../lib/common/thrown.js'
import { StreamClient } from '../../../lib/queue/jetstream/messages.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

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
