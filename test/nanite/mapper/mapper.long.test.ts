import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Mapper } from '../../../lib/nanite/index.js'
import { fileTimeoutMs, waitTimeoutMs } from '../../fixtures/limits.js'
import { Script } from '../../fixtures/script.js'

const agentPath = join(import.meta.dirname, '../fixtures/agent.ts')

t.setTimeout(fileTimeoutMs)

t.test('reports a killed agent process as missing, and selects it again after it restarts', async (t) => {
  const peer = await new Telepathine(0).start().ready()
  t.teardown(() => peer.stop())
  const mapper = new Mapper(peer)
  const other = new Mapper(await follower(t, peer))
  const first = await agent(t, 0, peer)
  const second = await agent(t, 0, peer)
  for (const each of [mapper, other]) await reaches(each, 2)
  const ask = (how: object, payload: unknown = '', each = mapper): Promise<[Record<string, unknown>, unknown]> =>
    new Promise((resolve) => {
      const token = each.request('/mock/late', payload, how, (results, { missing }) => resolve([results, missing]))
      t.match(token, /^[0-9a-f]{32}$/)
    })

  const running = ask({ selector: 'all' }, 1_000)
  await ask({ target: first.name }, 0)
  first.child.kill('SIGKILL')
  t.strictSame(await running, [{ [second.name]: second.child.pid }, [{ agent: first.name, reason: 'ERR_PEER_LOST' }]])
  for (const each of [mapper, other]) {
    await reaches(each, 1)
    t.strictSame(Object.keys((await ask({ selector: 'all' }, 0, each))[0]), [second.name])
  }
  const again = await agent(t, Number(first.name.split(':')[1]), peer)
  t.equal(again.name, first.name)
  for (const each of [mapper, other]) {
    await reaches(each, 2)
    const [results] = await ask({ target: first.name }, 0, each)
    t.strictSame(results, { [first.name]: again.child.pid })
  }
})

async function follower(t: Test, peer: Telepathine): Promise<Telepathine> {
  const another = await new Telepathine(0, [peer.name]).start().ready()
  t.teardown(() => another.stop())
  return another
}

async function agent(t: Test, port: number, peer: Telepathine): Promise<Script & { name: string }> {
  const script = new Script(t, agentPath, [String(port), peer.name])
  if (!(await script.prints((lines) => lines.length > 0))) throw new Error(script.stderr)
  return Object.assign(script, { name: script.lines[0] ?? '' })
}

/** Resolves when the mapper knows exactly `count` agents. */
async function reaches(mapper: Mapper, count: number): Promise<void> {
  const until = Date.now() + waitTimeoutMs
  while (mapper.agents().length !== count) {
    if (Date.now() > until) throw new Error(`${mapper.agents().length} agents rather than ${count}`)
    await new Promise((resolve) => setTimeout(resolve, 10))
  }
}
