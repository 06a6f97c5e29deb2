import { Command } from 'commander'
import t from 'tap'
import { addConfigSources } from '../../../lib/cli/common/config.js'
import { repairEnvFileNames } from '../../../lib/cli/settings/environment.js'

/** Returns the options of a command that shares its environment with another command. */
async function parse(env: NodeJS.ProcessEnv, ...args: string[]): Promise<object> {
  const program = new Command()
  program.command('other').option('--tokens <number>')
  const command = program.command('own').action(() => undefined)
  for (const name of ['network', 'token', 'persist-shared', 'port', 'app-env']) command.option(`--${name} <value>`)
  addConfigSources(command.option('--no-udp'), env)
  await program.parseAsync(['own', ...args], { from: 'user' })
  return command.opts()
}

t.test('a misspelled variable is rejected, without its value', async (t) => {
  const meant = { NETWROK: 'NETWORK', NETWORK_KEY: 'NETWORK', token: 'TOKEN', PERSISTSHARED: 'PERSIST_SHARED' }
  for (const [name, known] of Object.entries({ ...meant, NOUDP: 'NO_UDP' })) {
    await t.rejects(parse({ [`TELEPATHINE_${name}`]: 'SECRET' }), {
      code: 'ERR_OPTION',
      message: `unknown environment variable TELEPATHINE_${name}: rename it to TELEPATHINE_${known}, or unset it`,
    })
  }
})

t.test('variables that belong to Kubernetes, other commands or the application are ignored', async (t) => {
  const names = ['SERVICE_HOST', 'SERVICE_PORT', 'SERVICE_PORT_HTTP', 'PORT_9000_TCP_PORT', 'TOKENS', 'VERSION']
  const env = Object.fromEntries(names.map((name) => [`TELEPATHINE_${name}`, '1']))
  const links = { TELEPATHINE_PORT: 'tcp://127.0.0.1:9000', TELEPATHINE_A_PORT: 'udp://127.0.0.1:9000' }
  t.strictSame(await parse({ ...env, ...links }), { udp: true })
  t.match(await parse({ TELEPATHINE_PORT: '9000' }), { port: '9000' })
  await t.resolves(parse({ TELEPATHINE_NETWORK_KEY: 'a' }, '--network', 'a'))
  await t.resolves(parse({ TELEPATHINE_API_TOKEN: 'a' }, '--app-env', 'TELEPATHINE_API_TOKEN'))
})

t.test("an env file's byte order mark is removed, and UTF-16 is rejected", async (t) => {
  const env = {
    '\uFEFFTELEPATHINE_CONFIG': 'file',
    '\uFEFFA': 'file',
    A: 'shell',
    '\uFEFF# note\nB': 'b',
    ' \n# C': 'c',
  }
  repairEnvFileNames(env)
  t.match(env, { TELEPATHINE_CONFIG: 'file', A: 'shell', B: 'b', C: undefined })
  t.throws(() => repairEnvFileNames({ '\uFFFD\uFFFDT': '' }), { code: 'ERR_OPTION', message: /UTF-16.*as UTF-8/ })
})
