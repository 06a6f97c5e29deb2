import { Command, Option } from 'commander'
import t, { type Test } from 'tap'
import { parseJSONOrString, collectRepeatedOption, integerInRange } from '../../../lib/cli/common/arguments.js'
import { addConfigSources } from '../../../lib/cli/common/config.js'
import { scriptFile } from '../../fixtures/script.js'

async function options(
  t: Test,
  args: readonly string[],
  env: NodeJS.ProcessEnv,
  file?: unknown,
  hasMore = false,
): Promise<object> {
  let found: object = {}
  const command = new Command()
    .exitOverride()
    .configureOutput({ writeErr: () => undefined })
    .option('--name <text>')
    .option('--size <number>', '', integerInRange(1, 9))
    .option('--host <name>', '', collectRepeatedOption)
    .option('--private')
    .option('--more <json>', '', parseJSONOrString)
    .option('--no-udp')
    .option('--data <dir>', '', 'here')
    .action((given) => {
      found = given as object
    })
  if (hasMore) {
    command
      .option('--apps <dir>', '', 'apps')
      .option('--no-apps')
      .option('--save <dir>')
      .option('--no-save')
      .addOption(new Option('--preset <name>').choices(['lan', 'wan']))
  }
  const path = file === undefined ? undefined : await scriptFile(t, JSON.stringify(file), 'json')
  const all = path === undefined ? args : [...args, '--config', path]
  await addConfigSources(command, env).parseAsync(all, { from: 'user' })
  const { config: _, ...rest } = found as { config?: string }
  return rest
}

t.test('flags override environment variables, which override the config file', async (t) => {
  const file = { name: 'file', size: 3, data: 'file', host: ['a', 'b'], private: true, udp: false }
  t.strictSame(await options(t, [], {}), { udp: true, data: 'here' })
  t.strictSame(await options(t, [], {}, file), file)
  const env = { TELEPATHINE_NAME: 'env', TELEPATHINE_PRIVATE: 'false', TELEPATHINE_UDP: '1', TELEPATHINE_HOST: 'c' }
  t.match(await options(t, [], env, file), { name: 'env', size: 3, private: false, udp: true, host: ['c'] })
  t.match(await options(t, ['--name', 'line', '--no-udp'], env, file), { name: 'line', udp: false })
})

t.test('tolerates quotes and carriage returns from environment files', async (t) => {
  const env = { TELEPATHINE_PRIVATE: '"true"', TELEPATHINE_SIZE: '3\r' }
  t.match(await options(t, [], env), { private: true, size: 3 })
  const texts = { TELEPATHINE_NAME: 'name ', TELEPATHINE_MORE: '"5"' }
  t.match(await options(t, [], texts), { name: 'name ', more: '5' }, 'a free-form string is passed unchanged')
})

t.test('null in a config file selects the default', async (t) => {
  const file = { name: null, size: null, host: null, private: null, more: null, udp: null, data: null }
  t.strictSame(await options(t, [], {}, file), { udp: true, data: 'here' })
})

t.test('a boolean variable is either understood or rejected', async (t) => {
  for (const off of ['0', 'false', 'no', 'OFF']) {
    t.match(await options(t, [], { TELEPATHINE_PRIVATE: off, TELEPATHINE_NO_UDP: off }), { private: false, udp: true })
  }
  t.match(await options(t, [], { TELEPATHINE_NO_UDP: '' }), { udp: true })
  t.match(await options(t, [], { TELEPATHINE_NO_UDP: '1', TELEPATHINE_UDP: '0' }), { udp: false })
  const invalid: [NodeJS.ProcessEnv, RegExp][] = [
    [{ TELEPATHINE_PRIVATE: '' }, /^TELEPATHINE_PRIVATE: option private is empty/],
    [{ TELEPATHINE_NO_UDP: 'y' }, /^TELEPATHINE_NO_UDP must be true or false, got "y"/],
    [{ TELEPATHINE_NO_UDP: '1', TELEPATHINE_UDP: '1' }, /^TELEPATHINE_NO_UDP contradicts TELEPATHINE_UDP/],
  ]
  for (const [env, message] of invalid) await t.rejects(options(t, [], env), { code: 'ERR_OPTION', message })
})

t.test('accepts any JSON for an option with a JSON value', async (t) => {
  for (const more of [{ a: [1] }, [1, 2], 7, true])
    t.strictSame(await options(t, [], {}, { more }), {
      more,
      udp: true,
      data: 'here',
    })
  t.match(await options(t, [], { TELEPATHINE_MORE: '{"a":1}' }), { more: { a: 1 } })
  t.match(await options(t, [], {}, { more: '{"a":1}' }), { more: { a: 1 } })
})

t.test('rejects invalid values and reports their source', async (t) => {
  await t.rejects(options(t, [], {}, { nmae: 'x' }), /\.json: option must be one of name, size, host.*, got "nmae"/)
  await t.rejects(options(t, [], {}, { size: 10 }), /option size must be an integer from 1 to 9, got 10/)
  await t.rejects(options(t, [], {}, { name: { a: 1 } }), /option name must be .*, got an object/)
  await t.rejects(options(t, [], {}, { private: 'yes' }), /option private must be true or false, got "yes"/)
  await t.rejects(options(t, [], { TELEPATHINE_PRIVATE: 'maybe' }), /TELEPATHINE_PRIVATE: option private .*"maybe"/)
  await t.rejects(options(t, [], { TELEPATHINE_SIZE: '5s' }), { code: 'ERR_OPTION', message: /an integer.*got "5s"/ })
  await t.rejects(options(t, ['--more', '{zone:a}'], {}), /option --more is not valid JSON/)
  await t.rejects(options(t, [], { TELEPATHINE_MORE: '1234567890123456789' }), /TELEPATHINE_MORE: .* would be rounded/)
  await t.rejects(options(t, [], {}, []), /must contain an object/)
  await t.rejects(options(t, ['--config', '/nothing/here'], {}), /cannot read the options in \/nothing\/here/)
})

t.test('an option with a --no- form accepts false, true or a string from the config file or environment', async (t) => {
  const apps = async (env: NodeJS.ProcessEnv, file?: unknown) =>
    ((await options(t, [], env, file, true)) as { apps: unknown }).apps
  for (const off of ['false', '"FALSE"', '0\r', 'off']) t.equal(await apps({ TELEPATHINE_APPS: off }), false, off)
  t.equal(await apps({ TELEPATHINE_NO_APPS: 'true' }), false)
  t.equal(await apps({}, { apps: false }), false)
  t.equal(await apps({ TELEPATHINE_APPS: 'true' }, { apps: false }), 'apps')
  t.equal(await apps({ TELEPATHINE_APPS: './false' }), './false')
})

t.test('the error for an invalid choice lists the valid choices', async (t) => {
  await t.rejects(options(t, [], {}, { preset: 'x' }, true), /option preset must be one of lan, wan, got "x"$/)
})

t.test('a directory option that is off by default accepts false or a path, but not true', async (t) => {
  t.match(await options(t, [], { TELEPATHINE_SAVE: 'false' }, { save: 'dir' }, true), { save: false })
  t.match(await options(t, [], {}, { save: 'dir' }, true), { save: 'dir' })
  await t.rejects(options(t, [], {}, { save: true }, true), /option save must be a value for --save <dir>, or false/)
})
