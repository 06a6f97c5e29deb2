import { readdir, realpath } from 'node:fs/promises'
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

/** Starts a command in a new working directory, so that mistyped relative paths are created there. */
async function startIn(t: Test, args: readonly string[], env = {}): Promise<{ cwd: string; script: Script }> {
  const cwd = await realpath(await socketFolder(t))
  const through = ['sh', '-c', 'cd "$0" && exec "$@"', cwd]
  return { cwd, script: new Script(t, join(projectRoot, 'lib/cli/main.ts'), args, env, through) }
}

t.test('a mistaken setting is rejected with its source, before anything is created', async (t) => {
  const config = await scriptFile(t, JSON.stringify({ data: '"/state"' }), 'json')
  const cases: [args: string[], env: object, message: string][] = [
    [['--config', config], {}, `${config}: option data must be a path without surrounding quotes`],
    [['--queue', 'file:~/queue'], {}, 'option --queue must be a path without ~'],
    [[], { TELEPATHINE_PERSIST_SHARED: 'shared\r' }, 'TELEPATHINE_PERSIST_SHARED: option persistShared must be a path'],
    [[], { TELEPATHINE_TOKEN: '${SECRET}' }, 'TELEPATHINE_TOKEN: option token contains a placeholder'],
    [[], { TELEPATHINE_NETWORK_KEY: 'SECRET' }, 'TELEPATHINE_NETWORK_KEY: rename it to TELEPATHINE_NETWORK,'],
    [['--queue-name', 'a'], {}, 'option --queue-name has no effect without --queue'],
  ]
  for (const [args, env, message] of cases) {
    const { cwd, script } = await startIn(t, ['peer', ':0', ...args], env)
    t.not(await script.ended, 0)
    t.match(script.stderr, message)
    t.notMatch(script.stderr, 'SECRET')
    t.same(await readdir(cwd), [])
  }
})

t.test('a peer prints the absolute persistShared path, and ignores an overridden path', async (t) => {
  const env = { TELEPATHINE_PERSIST_SHARED: '"/overridden"', TELEPATHINE_APPS: '"false"\r' }
  const { cwd, script } = await startIn(t, ['peer', ':0', '--persist-shared', 'shared'], env)
  t.ok(await script.prints((lines) => lines.includes(`  saves to:    ${join(cwd, 'shared')}`)))
  script.child.kill()
  t.equal(await script.ended, 0)
})

const invalid: [command: string, name: string, value: unknown, others?: object][] = [
  ['peer', 'appEnv', { A: 'SECRET' }],
  ['peer', 'appEnv', 'A=SECRET'],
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
  ['ncserver', 'network', '${SECRET}'],
  ['ncserver', 'socketdir', '"s"'],
]

for (const [command, name, value, others] of invalid) {
  t.test(`${command} reports an invalid ${name} without printing a secret`, async (t) => {
    const script = await start(t, command, { ...others, [name]: value })
    t.equal(await script.ended, 1)
    t.match(script.stderr, new RegExp(`(json:|configuration:)( option)? ${name}\\b.*\n$`))
    t.notMatch(script.stderr, 'SECRET')
  })
}
