import { existsSync } from 'node:fs'
import { realpath } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script, scriptFile, projectRoot } from '../../fixtures/script.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'

t.setTimeout(fileTimeoutMs)

const url = 'postgres://me:SECRET@127.0.0.1:1/db'

async function start(t: Test, command: string, config: object, env = {}, ...flags: string[]): Promise<Script> {
  const folder = await socketFolder(t)
  const defaults = {
    peer: { data: folder },
    ncserver: { socketdir: folder, connecttonet: false, channels: { control: {} } },
  }[command]
  const file = await scriptFile(t, JSON.stringify({ ...defaults, ...config }), 'json')
  const args = { peer: [':0', '--config'], agent: [dirname(file), '--config'] }[command] ?? []
  return new Script(t, 'lib/cli/main.ts', [command, ...args, file, ...flags], env)
}

async function warningsAtStart(t: Test, script: Script): Promise<string> {
  t.ok(await script.prints((lines) => lines.length > 0), 'it starts')
  script.child.kill()
  await script.ended
  return script.stderr
}

t.test('a peer warns about suspicious settings unless they are overridden, and names the source of each', async (t) => {
  const config = { network: [], apps: '~/apps', cluster: '${OVERRIDDEN}' }
  const env = { TELEPATHINE_TOKEN: '${SECRET}', TELEPATHINE_CLUSTER: 'one' }
  const stderr = await warningsAtStart(t, await start(t, 'peer', config, env, '--app-env', 'A,B'))
  t.match(stderr, '.json: option network is an empty list')
  t.match(stderr, '.json: option apps starts with ~')
  t.match(stderr, 'TELEPATHINE_TOKEN: option token contains a placeholder')
  t.match(stderr, 'option --app-env is not split')
  t.notMatch(stderr, /SECRET|option cluster/)
})

/** Starts a command in a new working directory, so that mistyped relative paths are created there. */
async function startIn(t: Test, args: readonly string[], env = {}): Promise<{ cwd: string; script: Script }> {
  const cwd = await realpath(await socketFolder(t))
  const through = ['sh', '-c', 'cd "$0" && exec "$@"', cwd]
  return { cwd, script: new Script(t, join(projectRoot, 'lib/cli/main.ts'), args, env, through) }
}

t.test('a suspicious directory path is still used, with one warning that names its source', async (t) => {
  const config = await scriptFile(t, JSON.stringify({ data: '"/state"', apps: 'file:apps' }), 'json')
  const args = ['peer', ':0', '--json', '--config', config, '--queue', 'file:queue ']
  const { cwd, script } = await startIn(t, args, { TELEPATHINE_PERSIST_SHARED: 'shared\r' })
  const warnings = (await warningsAtStart(t, script)).split('\n').filter((line) => line.includes('part of the path'))
  const expected = [
    ['option --queue treats the surrounding whitespace', 'queue '],
    ['TELEPATHINE_PERSIST_SHARED: option persistShared treats the surrounding whitespace', 'shared\r'],
    [`${config}: option data treats the quotes`, '"/state"'],
    [`${config}: option apps treats the file: prefix`, 'file:apps'],
  ] as const
  t.equal(warnings.length, expected.length)
  for (const [cause, name] of expected) {
    const line = warnings.find((each) => each.startsWith(`telepathine: ${cause}`))
    t.match(line, `the directory in use is ${JSON.stringify(join(cwd, name))}; stop the process, move`)
    if (name !== 'file:apps') t.ok(existsSync(join(cwd, name)))
  }
  t.notMatch(script.stderr + script.stdout, '\r')
  t.match(JSON.parse(script.lines[0]!), { type: 'up', persistShared: join(cwd, 'shared\r') })
})

t.test('a peer prints the absolute persistShared path, and does not warn about an overridden path', async (t) => {
  const env = { TELEPATHINE_PERSIST_SHARED: '"/overridden"', TELEPATHINE_APPS: '"false"\r' }
  const { cwd, script } = await startIn(t, ['peer', ':0', '--persist-shared', 'shared'], env)
  t.notMatch(await warningsAtStart(t, script), 'part of the path')
  t.match(script.lines[0], / is up$/)
  t.ok(script.lines.includes(`  saves to:    ${join(cwd, 'shared')}`))
})

t.test('ncserver warns once if its socketdir path contains literal quotes', async (t) => {
  const config = JSON.stringify({ socketdir: '"s"', connecttonet: false, channels: { control: {} } })
  const { script } = await startIn(t, ['ncserver', await scriptFile(t, config, 'json')])
  t.match(await warningsAtStart(t, script), /^[^\n]+\.json: socketdir treats the quotes [^\n]+\n$/)
})

t.test('ncserver warns about placeholders and ignored options in its config file', async (t) => {
  const script = await start(t, 'ncserver', { network: '${NETCLUSTER_KEY}', seeds: [] })
  const stderr = await warningsAtStart(t, script)
  t.match(stderr, /^[^\n]+\.json: network contains a placeholder/)
  t.match(stderr, 'option network has no effect while connecttonet is false')
  t.equal(stderr.split('\n').filter((line) => /^telepathine:|Warning:/.test(line)).length, 2, 'and about nothing else')
})

const invalid: [command: string, name: string, value: unknown, others?: object][] = [
  ['peer', 'appEnv', { A: 'SECRET' }],
  ['peer', 'network', [['SECRET']]],
  ['peer', 'private', 'SECRET-token'],
  ['peer', 'token', 'SECRET'.repeat(1_000)],
  ['peer', 'bind', url],
  ['peer', 'httpHost', ['localhost', 'a b'], { bind: '127.0.0.1' }],
  ['peer', 'data', join(import.meta.filename, 'data')],
  ['peer', 'deployKey', '-----BEGIN PRIVATE KEY----- SECRET'],
  ['peer', 'deployKey', import.meta.filename],
  ['peer', 'metadata', 'x'.repeat(2_000)],
  ['peer', 'queue', `x${url}`],
  ['peer', 'queueName', 'a b', { queue: 'memory:' }],
  ['agent', 'seed', url],
  ['ncserver', 'seeds', [url]],
]

for (const [command, name, value, others] of invalid) {
  t.test(`${command} reports an invalid ${name} without printing a secret`, async (t) => {
    const script = await start(t, command, { ...others, [name]: value })
    t.equal(await script.ended, 1)
    t.match(script.stderr, new RegExp(`(json: option|configuration:) ${name}\\b.*\n$`))
    t.notMatch(script.stderr, 'SECRET')
  })
}
