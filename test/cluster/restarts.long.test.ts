import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../bench/lib/peers.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { loaderFlags } from '../fixtures/script.js'

const entries = 200_000
const whole = { intact: entries, visits: 2 }

t.setTimeout(fileTimeoutMs)

t.test('three peers keep 200,000 shared map entries through 30 restarts, half of them by SIGKILL', async (t) => {
  const ports = await freePorts(3)
  const children: ChildProcess[] = []
  t.teardown(() => children.forEach((child) => child.kill('SIGKILL')))
  const next = async (i: number): Promise<typeof whole> => (await once(children[i] as ChildProcess, 'message'))[0]
  const start = (i: number): Promise<typeof whole> => {
    const args = [ports[i], ...ports.map((port) => `:${port}`)].map(String)
    children[i] = fork(join(import.meta.dirname, 'fixtures/sharing.ts'), args, { execArgv: loaderFlags })
    return next(i)
  }
  const write = (i: number, first: number, count: number): Promise<typeof whole> => {
    children[i]?.send({ first, count })
    return next(i)
  }
  await Promise.all([0, 1, 2].map(start))
  await Promise.all([0, 1].map((i) => write(i, (i * entries) / 2, entries / 2)))
  for (const i of [0, 1, 2]) t.equal((await write(i, entries, 0)).intact, entries)
  for (let round = 0; round < 30; round++) {
    const child = children[round % 3] as ChildProcess
    child.kill(round % 2 === 0 ? 'SIGTERM' : 'SIGKILL')
    t.strictSame(await once(child, 'exit'), round % 2 === 0 ? [0, null] : [null, 'SIGKILL'])
    t.strictSame(await start(round % 3), whole, `restart ${round + 1}`)
  }
})
