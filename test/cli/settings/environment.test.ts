import { join } from 'node:path'
import { Command } from 'commander'
import t from 'tap'
import { addConfigSources } from '../../../lib/cli/common/config.js'
import { checkEnvFiles, repairEnvFileNames } from '../../../lib/cli/settings/environment.js'

/** Returns the options of a command that shares its environment with another command. */
async function parse(env: NodeJS.ProcessEnv, ...args: string[]): Promise<object> {
  const program = new Command()
  program.command('other').option('--tokens <number>')
  const command = program.command('own').action(() => undefined)
  for (const name of ['network', 'token', 'persist-shared', 'port', 'app-env', 'http-host'])
    command.option(`--${name} <value>`)
  addConfigSources(command.option('--no-udp'), env)
  await program.parseAsync(['own', ...args], { from: 'user' })
  return command.opts()
}

t.test('a misspelled variable is rejected, without its value', async (t) => {
  const meant = { NETWROK: 'NETWORK', NETWORK_KEY: 'NETWORK', token: 'TOKEN', PERSISTSHARED: 'PERSIST_SHARED' }
  const guessed = { TOKN: 'TOKEN', PERSIST_DIR: 'PERSIST_SHARED', CONFIG_FILE: 'CONFIG' }
  for (const [name, known] of Object.entries({ ...meant, NOUDP: 'NO_UDP', HTTP_TOKEN: 'TOKEN', ...guessed })) {
    await t.rejects(parse({ [`TELEPATHINE_${name}`]: 'SECRET' }), {
      code: 'ERR_OPTION',
      message: `unknown environment variable TELEPATHINE_${name}: rename it to TELEPATHINE_${known}, or unset it`,
    })
  }
})

t.test("a secret's file isn't silently ignored, unless an entrypoint has read it", async (t) => {
  const guesses = {
    TOKEN_FILE: 'TOKEN',
    AUTH_TOKEN_PATH: 'TOKEN',
    NETWORK_FILE: 'NETWORK',
    NETWORK_KEY_FILE: 'NETWORK',
  }
  for (const [guess, setting] of Object.entries(guesses)) {
    const [env, name] = [{ [`TELEPATHINE_${guess}`]: '/run/secrets/a' }, `TELEPATHINE_${setting}`]
    await t.rejects(parse(env), { code: 'ERR_OPTION', message: `put the file's contents in ${name}, or unset it` })
    await t.resolves(parse({ ...env, [name]: 'a' }))
  }
})

t.test('variables that belong to Kubernetes, other commands or the application are ignored', async (t) => {
  const names = ['SERVICE_HOST', 'SERVICE_PORT', 'SERVICE_PORT_HTTP', 'PORT_9000_TCP_PORT', 'TOKENS', 'VERSION']
  names.push('HTTP_PORT', 'APP_NAME', 'PORT_URL', 'PERSIST_SHARED_LIMIT')
  const env = Object.fromEntries(names.map((name) => [`TELEPATHINE_${name}`, '1']))
  const links = { TELEPATHINE_PORT: 'tcp://127.0.0.1:9000', TELEPATHINE_A_PORT: 'udp://127.0.0.1:9000' }
  t.strictSame(await parse({ ...env, ...links }), { udp: true })
  t.match(await parse({ TELEPATHINE_PORT: '9000' }), { port: '9000' })
  await t.resolves(parse({ TELEPATHINE_NETWORK_KEY: 'a' }, '--network', 'a'))
  await t.resolves(parse({ TELEPATHINE_API_TOKEN: 'a' }, '--app-env', 'TELEPATHINE_API_TOKEN'))
})

t.test("an env file's byte order mark is removed", async (t) => {
  const env = {
    '\uFEFFTELEPATHINE_CONFIG': 'file',
    '\uFEFFA': 'file',
    A: 'shell',
    '\uFEFF# note\nB': 'b',
    ' \n# C': 'c',
    '\uFEFFexport D': 'd',
  }
  repairEnvFileNames(env)
  t.match(env, { TELEPATHINE_CONFIG: 'file', A: 'shell', B: 'b', C: undefined, D: 'd' })
})

t.test('an env file that contains UTF-16 is rejected, with or without a byte order mark', async (t) => {
  const utf16 = Buffer.from('B=2\n', 'utf16le')
  const files = {
    bom: Buffer.from('\uFEFFB=2', 'utf16le'),
    utf16,
    appended: Buffer.concat([Buffer.from('A=1\n'), utf16]),
  }
  const dir = t.testdir({ ...files, clean: 'A=1', empty: '' })
  for (const path of Object.keys(files).map((name) => join(dir, name))) {
    for (const flags of [[`--env-file=${path}`], ['--env-file-if-exists', path]])
      t.throws(() => checkEnvFiles(flags), { code: 'ERR_OPTION', message: /UTF-16.*as UTF-8/ })
  }
  t.doesNotThrow(() => checkEnvFiles(['clean', 'empty', 'absent'].map((name) => `--env-file=${join(dir, name)}`)))
})
