import t from 'tap'
import { loadActors } from '../../../lib/cli/nanite/load-actors.js'
import { Agent, Mapper } from '../../../lib/nanite/index.js'
import { Telepathine } from '../../../lib/telepathine.js'
import { tempFolder } from '../../apps/fixtures/archive.js'
import { writeFiles } from '../../apps/fixtures/hosts.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'

t.test('loads compiled actors, and advertises none until the init script has finished', async (t) => {
  const folder = await tempFolder(t)
  const actor = (name: string) => `class ${name} extends Nanite.Actor { static expose = ['list']; list() {} }`
  await writeFiles(folder, {
    'actors/mock.cjs': `Object.defineProperty(exports, '__esModule', { value: true })
      exports.default = ${actor('Mock')}`,
    'init.mjs': `Nanite.register(new (${actor('Early')})())
      Nanite.tag('loading')
      await new Promise((resolve) => process.once('connected', resolve))`,
  })
  await using a = await new Telepathine(0).start().ready()
  await using b = await new Telepathine(0, [a.name]).start().ready()
  await using agent = new Agent(a)
  await using mapper = new Mapper(b)
  const loaded = loadActors(folder, agent)
  await until(() => mapper.agents()[0]?.tags.includes('loading') === true)
  t.strictSame(mapper.agents()[0]?.services, [])
  process.emit('connected' as 'disconnect')
  await loaded
  await until(() => mapper.agents()[0]?.services.length === 2)
  t.strictSame(agent.services.toSorted(), ['/early/list', '/mock/list'])
})

t.test('warns about TypeScript files that have not been compiled', async (t) => {
  const folder = await tempFolder(t)
  const names = ['init.ts', 'other.ts', 'actors/mailer.mts', 'actors/done.ts', 'actors/done.js', 'actors/types.d.ts']
  await writeFiles(folder, Object.fromEntries(names.map((name) => [name, ''])))
  await using peer = await new Telepathine(0).start().ready()
  await using agent = new Agent(peer)
  const warnings = await captureWarnings(() => t.rejects(loadActors(folder, agent), /has no actors/))
  t.match(warnings, [/does not load init\.ts in/, /does not load mailer\.mts in/])
})
