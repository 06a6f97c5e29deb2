import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

// The `oldest` part of .ci/deep repeats this with a separate copy of @nats-io/nats-core in each NATS package.
t.test('openQueue() says so if JetStream is not enabled', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats(['-js=false'])
  t.teardown(() => server.remove())
  await t.rejects(openQueue(server.url), { code: 'ERR_QUEUE', message: /JetStream is not enabled/ })
})
