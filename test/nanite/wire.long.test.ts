import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import * as presentCore from '../../lib/index.js'
import * as presentNanite from '../../lib/nanite/index.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'

/** The number of pushes, which exceeds the agent's capacity. */
const count = 2_000
const present = { ...presentCore, ...presentNanite }

const folder = await releasedPackage()
const load = (path: string): Promise<object> => import(pathToFileURL(join(folder, 'dist/lib', path)).href)
const released = { ...(await load('index.js')), ...(await load('nanite/index.js')) } as typeof present

for (const [role, ofAgent, ofMapper] of [
  ['an agent', released, present],
  ['a mapper', present, released],
] as const) {
  t.test(`exchanges pushes, requests and files with ${role} from release ${previousRelease.version}`, async (t) => {
    const a = await new ofAgent.Telepathine(0).start().ready()
    const b = await new ofMapper.Telepathine(0, [a.name]).start().ready()
    t.teardown(() => Promise.all([a.stop(), b.stop()]))
    const seen: number[] = []
    const metas: unknown[] = []
    class Mail extends ofAgent.Actor {
      static expose = ['send']
      send({ id }: { id: number }): object {
        seen.push(id)
        return { id }
      }
    }
    const agent = new ofAgent.Agent(a, { prefetch: 1 })
    agent.subscribe_to_files('global', false, (_, __, meta) => void metas.push(meta))
    agent.register(new Mail())
    const sender = new ofMapper.Agent(b)
    const { mapper } = sender
    await until(() => mapper.agents('/mail/send').length === 1)
    const ids = Array.from({ length: count }, (_, id) => id)
    for (const id of ids) mapper.push('/mail/send', { id })
    await until(() => seen.length === count)
    t.equal(seen.toSorted((x, y) => x - y).join(), ids.join())
    const results = await new Promise((resolve) => mapper.request('/mail/send', { id: -1 }, resolve))
    t.strictSame(results, { [a.name]: { id: -1 } })
    t.strictSame((await sender.broadcast_file(import.meta.filename, { meta: [1] })).delivered, [a.name])
    t.strictSame(metas, [[1]])
  })
}
