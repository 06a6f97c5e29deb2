import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { freePorts, Script } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { ask } from '../../http/fixtures/ask.js'
import { noPostgres, password, postgres } from '../../queue/fixtures/postgres.js'
import { telepathine } from '../fixtures/run.js'

t.setTimeout(300_000)
const patienceMs = 120_000

t.test(
  'peers meet through their database, take jobs, and never show its password',
  { skip: noPostgres ?? false },
  async (t) => {
    const server = await postgres()
    t.teardown(() => server.remove())
    const data = t.testdir()
    const port = await freePorts(2)
    const [first, second] = [`127.0.0.1:${port}`, `127.0.0.1:${port + 1}`]
    const config = join(data, 'peer.json')
    const inQuery = `${server.url.replace(`:${password}`, '')}?password=${password}`
    await writeFile(config, JSON.stringify({ queue: inQuery, queueName: 'app' }))
    const env = {
      TELEPATHINE_NETWORK: 'the key of this test',
      TELEPATHINE_TOKEN: 'the-token-of-this-test',
      DEBUG: 'telepathine:queue',
    }
    const start = (args: string[], more = {}): Script =>
      new Script(t, 'lib/cli/main.ts', ['peer', ...args, '--data', data, '--no-apps'], { ...env, ...more })
    const one = start([`auto:${port}`, '--queue-name', 'app'], { TELEPATHINE_QUEUE: server.url })
    const other = start([`auto:${port + 1}`, '--config', config])
    t.ok(await one.prints((lines) => lines.includes(`+ ${second} is there`), patienceMs), one.stderr)
    t.ok(await other.prints((lines) => lines.includes(`+ ${first} is there`), patienceMs), other.stderr)

    const sent = await telepathine(t, ['send', first, 'invoice', '--job', '--durable'], env)
    t.equal(sent.code, 0, sent.stderr)
    t.match((await telepathine(t, ['queue', second, 'invoice', '--state', 'waiting'])).stdout, sent.stdout.trim())

    await server.kill()
    await until(() => [one, other].every(({ stderr }) => stderr.includes('the queue postgres://')), patienceMs)
    const shown: unknown[] = []
    for (const at of [port, port + 1]) {
      for (const path of ['/', '/queues', '/schedules', '/metrics', '/readyz', '/peers']) {
        shown.push(await ask({ port: at }, path))
      }
    }
    shown.push(await telepathine(t, ['peer', ':0', '--data', data, '--config', config]))
    for (const { stdout, stderr } of [one, other]) shown.push(stdout, stderr)
    t.match(JSON.stringify(shown), 'ERR_QUEUE')
    t.notMatch(JSON.stringify(shown), password)
  },
)
