import { readdir } from 'node:fs/promises'
import t from 'tap'
import { parseUrl } from '../../lib/queue/jetstream/url.js'
import { openQueue } from '../../lib/work/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { folder } from '../work/fixtures/queued.js'

t.test('a queue URL is rejected if its engine would ignore a parameter, without revealing secrets', async (t) => {
  for (const [url, message] of [
    ['nats://127.0.0.1:1?replica=3', /unknown parameter "replica": known parameters are replicas$/],
    ['nats://127.0.0.1:1?replicas=three', /replicas must be an integer from 1 to 5/],
    ['nats://127.0.0.1:1?token=hunter2', /unknown parameter "token"/],
    ['nats://127.0.0.1:1?hunter2@127.0.0.1:1', /encode the password/],
    ['amqp://127.0.0.1:1?cacertfile=ca.pem', /unknown parameter "cacertfile"/],
    ['amqp://127.0.0.1:1?heartbeat=1m', /heartbeat must be a non-negative integer/],
  ] as const) {
    const error = (await openQueue(url).catch((thrown: unknown) => thrown)) as Error
    t.match(error, { code: 'ERR_OPTION', message }, url)
    t.notMatch(error.message, 'hunter2')
  }
  t.equal(parseUrl('nats://127.0.0.1?replicas=3').replicas, 3)
})

t.test('a file: URL takes no parameters, and a directory with such a name opens if its ? is encoded', async (t) => {
  const path = await folder(t)
  await t.rejects(openQueue(`file:${path}/queue?keep=5000`), { code: 'ERR_OPTION', message: /%3F/ })
  t.strictSame(await readdir(path), [])
  const open = async () => (await openQueue(`file:${path}/queue%3Fkeep=5000`, { name: 'shop' })).close()
  t.strictSame(await captureWarnings(open), [])
  t.strictSame(await readdir(path), ['queue?keep=5000'])
})
