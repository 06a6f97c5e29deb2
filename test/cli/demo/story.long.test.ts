import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Script } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { isAlive, pidsOf } from '../fixtures/demo.js'

t.test('demo --stay keeps the cluster running until SIGINT, and prints how to join the cluster', async (t) => {
  const script = new Script(t, 'lib/cli/main.ts', ['demo', '--stay'])
  const isUp = await script.prints(() => script.stdout.includes('From your own program'))
  t.ok(isUp, script.stdout + script.stderr)
  const pids = pidsOf(script.stdout).filter(isAlive)
  t.equal(pids.length, 5)
  const [, seed] = /new Telepathine\(0, \['(.*?)'\]/.exec(script.stdout) ?? []
  const guest = await new Telepathine(0, [seed ?? '']).start().ready()
  t.ok(await script.prints((lines) => lines.includes(`${guest.name} has joined`)))
  await guest.stop()
  t.ok(await script.prints((lines) => lines.includes(`${guest.name} is gone (left)`)))
  script.child.kill('SIGINT')
  t.equal(await script.ended, 0)
  t.strictSame(pids.filter(isAlive), [])
})

t.test('the peers exit when the demo is killed', async (t) => {
  const script = new Script(t, 'lib/cli/main.ts', ['demo', '--stay'])
  t.ok(await script.prints(() => pidsOf(script.stdout).length === 5), script.stdout + script.stderr)
  const pids = pidsOf(script.stdout)
  t.equal(pids.length, 5)
  script.child.kill('SIGKILL')
  await t.resolves(until(() => !pids.some(isAlive)))
})
