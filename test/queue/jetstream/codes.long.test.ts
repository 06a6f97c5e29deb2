import { join } from 'node:path'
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

t.test('openQueue() says so if the account has no JetStream', { skip: missing('nats-server') ?? false }, async (t) => {
  const dir = t.testdir({ 'nats.conf': 'accounts: { plain: { users: [{ user: a, password: b }] } }' })
  const server = await nats(['-c', join(dir, 'nats.conf')])
  t.teardown(() => server.remove())
  await t.rejects(openQueue(server.url.replace('//', '//a:b@')), { code: 'ERR_QUEUE', message: /for this account/ })
})
