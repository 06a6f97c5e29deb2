import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { telepathine } from '../fixtures/run.js'

t.test("a handler error appears in its peer's metrics, and in the members and top commands", async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const quiet = await new Telepathine(0, [a.name]).start().joined()
  t.teardown(() => quiet.stop())
  const caller = new Dispatcher(a)
  for (const peer of [b, quiet]) {
    const service = `${peer.name} \u202e paper`
    new Dispatcher(peer).serve(service, () => Promise.reject(new Error('private')))
    await caller.waitFor(service)
    await caller.push(service)
  }
  await until(async () => (await ask(a, '/peers')).text.split('threw').length === 3)
  t.notMatch((await ask(b, '/peers')).text, /private/, 'only the log has the text of the error')
  const { text } = await ask(b, '/metrics')
  t.match(text, 'telepathine_problems{kind="push"} 1')
  t.match(text, 'telepathine_problems_total{kind="push"} 1')
  for (const command of ['members', 'top']) {
    const { stdout } = await telepathine(t, [command, a.name])
    t.match(stdout, new RegExp(`PROBLEMS[^]*${quiet.name}:? +the handler of .* \\\\u202e paper.*\\s+a push is not`))
  }
})
