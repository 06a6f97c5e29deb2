import sinon from 'sinon'
import t from 'tap'
import { Command } from 'commander'
import { entities } from '../../../lib/cli/commands/entities.js'
import { keygen } from '../../../lib/cli/commands/keygen.js'
import { peer } from '../../../lib/cli/commands/peer.js'
import { queue } from '../../../lib/cli/commands/queue.js'
import { schedules } from '../../../lib/cli/commands/schedules.js'
import { send } from '../../../lib/cli/commands/send.js'
import { simulate } from '../../../lib/cli/commands/simulate.js'
import { start } from '../../../lib/cli/commands/start.js'
import { warnAboutIgnoredOptions } from '../../../lib/cli/common/ignored-options.js'
import { scriptFile } from '../../fixtures/script.js'

/** Parses a command line without running the command, and returns its warnings with the boilerplate removed. */
async function warningsFor(line: string, env: NodeJS.ProcessEnv = {}): Promise<string[]> {
  const program = new Command().exitOverride()
  for (const add of [entities, keygen, peer, queue, schedules, send, simulate, start]) add(program)
  for (const command of program.commands) command.action(() => warnAboutIgnoredOptions(command))
  const write = sinon.stub(process.stderr, 'write')
  Object.assign(process.env, env)
  try {
    await program.parseAsync(line.split(' '), { from: 'user' })
  } finally {
    write.restore()
    for (const name of Object.keys(env)) Reflect.deleteProperty(process.env, name)
  }
  return write.args.map(([text]) => String(text).replaceAll(/^telepathine: |option | has no effect|;.*|\n/g, ''))
}

const cases: Readonly<Record<string, readonly string[]>> = {
  'peer :0 --queue-name a': ['--queue-name without --queue'],
  'peer :0 --queue-name a --queue file:q': ['--queue-name with a file: or memory: queue'],
  'peer :0 --queue-name a --queue nats://a': [],
  'peer :0 --no-apps --deploy-key k --app-env A': ['--deploy-key with --no-apps', '--app-env with --no-apps'],
  'peer :0 --no-apps --apps a --deploy-key k': [],
  'peer :0 --no-apps --legacy': [],
  'start :0 a/b': [],
  'start :0 a/b --cluster telepathine --no-trial': ['--cluster without --sign', '--no-trial without --sign'],
  'start :0 a/b --cluster a --no-trial --sign k': [],
  'start :0 a/b --cluster a --no-trial --sign k --rollback': ['--no-trial with --rollback'],
  'send :0 a --timeout 1 --target a --tag a --idempotent --key k': [],
  'send :0 a --durable --timeout 1 --idempotent': ['--timeout with --durable', '--idempotent with --durable'],
  'send :0 a --delay 0 --target a --tag a': ['--target with --delay', '--tag with --delay'],
  'send :0 a --attempts 1 --wait --wait-timeout 1 --key k': [],
  'send :0 a --wait --wait-timeout 1': ['--wait without --durable', '--wait-timeout without --durable'],
  'send :0 a --durable --wait-timeout 1': ['--wait-timeout without --wait'],
  'queue :0 --overview': ['--overview without --json'],
  'queue :0 --overview --json': [],
  'queue :0 a --overview --json': ['--overview with a job name'],
  'queue :0 a --discard a --job a --pause --json': ['--discard with --job', '--pause with --job'],
  'queue :0 a --pause --per-second 1': [],
  'queue :0 a --resume --state dead --json': ['--state with --resume', '--json with --resume'],
  'queue :0 --order oldest': ['--order without a job name'],
  'queue :0 a --state finished --order oldest': ['--order when listing finished jobs'],
  'queue :0 a --state dead --order oldest --from 1 --json': [],
  'schedules :0 --remove a --pause a': ['--remove with --pause'],
  'schedules :0 --run a --json': ['--json with --run'],
  'entities :0 a b --delete --json': ['--json with --delete'],
  'keygen --out k --json': ['--json with --out'],
  'simulate chaos --latency 1,2': ['--latency in this scenario, which generates its own latencies'],
  'simulate dispatch --latency 1,2': [],
}

t.test('an option causes a warning only if it has no effect', async (t) => {
  for (const [line, expected] of Object.entries(cases)) t.strictSame(await warningsFor(line), expected, line)
})

t.test('an unused environment variable causes no warning, but one that disables a flag does', async (t) => {
  t.strictSame(await warningsFor('peer :0 --no-apps', { TELEPATHINE_QUEUE_NAME: 'a', TELEPATHINE_APP_ENV: 'A' }), [])
  t.strictSame(await warningsFor('peer :0 --queue-name a', { TELEPATHINE_QUEUE: 'nats://a' }), [])
  t.strictSame(await warningsFor('peer :0 --app-env A', { TELEPATHINE_APPS: 'false' }), ['--app-env with --no-apps'])
})

t.test('an ignored option in a config file causes a warning, unless it is overridden elsewhere', async (t) => {
  const shared = await scriptFile(t, '{ "appEnv": ["A"] }', 'json')
  t.strictSame(await warningsFor('peer :0 --no-apps', { TELEPATHINE_CONFIG: shared }), [])
  const file = await scriptFile(t, '{ "appEnv": ["A"], "apps": false, "queueName": "a" }', 'json')
  t.strictSame(await warningsFor('peer :0', { TELEPATHINE_CONFIG: file }), [
    `${file}: --app-env with --no-apps`,
    `${file}: --queue-name without --queue`,
  ])
})
