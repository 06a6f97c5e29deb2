import t from 'tap'
import { NCAgent } from '../../../lib/netcluster/index.js'
import { Script } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { TestAgent, socketFolder } from '../fixtures/channels.js'

t.test('agents reconnect to a restarted server, and every lost message is reported', async (t) => {
  const socketdir = await socketFolder(t)
  const first = new Script(t, 'test/netcluster/fixtures/server.ts', [socketdir])
  t.ok(await first.prints((lines) => lines.includes('ready')))
  const second = new Script(t, 'test/netcluster/fixtures/server.ts', [socketdir, 'wait'])
  t.ok(await second.prints((lines) => lines.includes('waiting')))

  const [one, two] = [new NCAgent({ socketdir }), new NCAgent({ socketdir })]
  await Promise.all([one.connect('A'), two.connect('A')])
  t.teardown(() => Promise.all([one.disconnect(), two.disconnect()]))
  const listener = new TestAgent(two)
  const undelivered = new Set<number>()
  one.events.on('undelivered', (packets) => packets.forEach(({ data }) => undelivered.add(data as number)))
  let emitted = 0
  const traffic = setInterval(() => {
    for (let i = 0; i < 50; i++) one.emit('n', emitted++)
  }, 1)
  await until(() => listener.packets.length > 1_000)
  const back = Promise.all([one, two].map((agent) => new Promise((resolve) => agent.events.once('connect', resolve))))
  first.child.kill('SIGKILL')
  await first.ended
  const downSince = Date.now()
  second.child.stdin?.write('go\n')
  t.ok(await second.prints((lines) => lines.includes('ready')))
  const upSince = Date.now()
  await back
  t.comment(`down for ${upSince - downSince} ms, agents back ${Date.now() - upSince} ms after that`)
  await until(() => listener.packets.length > 2_000)
  clearInterval(traffic)
  one.emit('end')
  await listener.before('end')

  const heard = listener.packets.filter(({ event }) => event === 'n').map(({ data }) => data as number)
  t.equal(new Set(heard).size, heard.length, 'none twice')
  t.strictSame(
    heard,
    [...heard].sort((a, b) => a - b),
    'in order',
  )
  const missing = Array.from({ length: emitted }, (_, i) => i).filter((i) => !heard.includes(i))
  t.comment(`${emitted} emitted, ${heard.length} received, ${undelivered.size} reported as undelivered`)
  t.strictSame(
    missing.filter((n) => !undelivered.has(n)),
    [],
  )
})
