import t from 'tap'
import { Command, CommanderError } from 'commander'
import { entities } from '../../../lib/cli/commands/entities.js'
import { keygen } from '../../../lib/cli/commands/keygen.js'
import { peer } from '../../../lib/cli/commands/peer.js'
import { queue } from '../../../lib/cli/commands/queue.js'
import { schedules } from '../../../lib/cli/commands/schedules.js'
import { send } from '../../../lib/cli/commands/send.js'
import { simulate } from '../../../lib/cli/commands/simulate.js'
import { start } from '../../../lib/cli/commands/start.js'
import { rejectIgnoredOptions } from '../../../lib/cli/common/ignored-options.js'
import { scriptFile } from '../../fixtures/script.js'

/** Parses a command line without running the command, and returns its error with the boilerplate removed. */
async function errorFor(line: string, env: NodeJS.ProcessEnv = {}): Promise<string> {
  const program = new Command().exitOverride().configureOutput({ writeErr: () => undefined })
  for (const add of [entities, keygen, peer, queue, schedules, send, simulate, start]) add(program)
  for (const command of program.commands) command.action(() => rejectIgnoredOptions(command))
  Object.assign(process.env, env)
  try {
    await program.parseAsync(line.split(' '), { from: 'user' })
    return ''
  } catch (error) {
    if (!(error instanceof CommanderError) || error.code !== 'ERR_OPTION') throw error
    return error.message.replaceAll(/option | has no effect|: (add|remove|to) .*/g, '')
  } finally {
    for (const name of Object.keys(env)) Reflect.deleteProperty(process.env, name)
  }
}

const cases: Readonly<Record<string, string>> = {
  'peer :0 --queue-name a': '--queue-name without --queue',
  'peer :0 --queue-name a --queue file:q': '',
  'peer :0 --no-apps --deploy-key k': '--deploy-key with --no-apps',
  'peer :0 --no-apps --app-env A': '--app-env with --no-apps',
  'peer :0 --no-apps --apps a --deploy-key k': '',
  'peer :0 --no-apps --legacy': '',
  'start :0 a/b': '',
  'start :0 a/b --rollback': '--rollback without --sign',
  'start :0 a/b --cluster telepathine': '--cluster without --sign',
  'start :0 a/b --no-trial': '--no-trial without --sign',
  'start :0 a/b --cluster a --no-trial --sign k --rollback': '',
  'send :0 a --timeout 1 --target a --tag a --idempotent --key k': '',
  'send :0 a --durable --timeout 1': '--timeout with --durable',
  'send :0 a --delay 0 --target a': '--target with --delay',
  'send :0 a --group g --target b': '--target with --group',
  'queue :0 a --concurrency 1 --state dead': '--state with --concurrency',
  'send :0 a --attempts 1 --tag a': '--tag with --attempts',
  'send :0 a --attempts 1 --wait --wait-timeout 1 --key k': '',
  'send :0 a --wait': '--wait without --durable',
  'send :0 a --durable --wait-timeout 1': '--wait-timeout without --wait',
  'queue :0 --overview': '',
  'queue :0 a --overview --json': '--overview with a job name',
  'queue :0 --discard a --job a': '--job with --discard',
  'queue :0 --retry a --pause': '--pause with --retry',
  'queue :0 a --pause --per-second 1 --json': '',
  'queue :0 a --resume --state dead': '--state with --resume',
  'queue :0 --discard a --dry-run': '--dry-run without --discard-all',
  'queue :0 a --from 1': '--from without --state',
  'queue :0 --order oldest': '--order without a job name',
  'queue :0 a --state finished --order oldest': '--order for finished jobs, which are listed newest first',
  'queue :0 a --state finished --order newest': '',
  'queue :0 a --state dead --order oldest --from 1 --json': '',
  'schedules :0 --remove a --pause a': '--pause with --remove',
  'schedules :0 --run a --json': '',
  'entities :0 a b --delete --json': '',
  'keygen --out k --json': '--json with --out',
  'simulate chaos --latency 1,2': '--latency in this scenario, which generates its own latencies',
  'simulate dispatch --latency 1,2': '',
}

t.test('an option is rejected if its lack of effect would be a surprise', async (t) => {
  for (const [line, expected] of Object.entries(cases)) t.equal(await errorFor(line), expected, line)
})

t.test('an environment that is shared between peers causes no error', async (t) => {
  t.equal(await errorFor('peer :0 --no-apps', { TELEPATHINE_QUEUE_NAME: 'a', TELEPATHINE_APP_ENV: 'A' }), '')
  t.equal(await errorFor('peer :0 --queue-name a', { TELEPATHINE_QUEUE: 'nats://a' }), '')
  t.equal(await errorFor('peer :0 --app-env A', { TELEPATHINE_APPS: 'false' }), '')
})

t.test('an ignored option in a config file is rejected, unless another source overrides it', async (t) => {
  const check = async (config: object, flags = ''): Promise<string> => {
    const file = await scriptFile(t, JSON.stringify(config), 'json')
    return (await errorFor(`peer :0${flags}`, { TELEPATHINE_CONFIG: file })).replace(file, 'file')
  }
  t.equal(await check({ appEnv: ['A'] }, ' --no-apps'), '')
  t.equal(await check({ appEnv: ['A'], apps: false }), 'file: appEnv with --no-apps')
  t.equal(await check({ appEnv: [], deployKey: null, apps: false }), '')
  t.equal(await check({ queueName: 'a' }), 'file: queueName without --queue')
  t.equal(await check({ queueName: 'a' }, ' --queue nats://a'), '')
})
