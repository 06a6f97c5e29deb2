import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { fileMs } from '../../fixtures/limits.js'
import { Script, scriptFile } from '../../fixtures/script.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'

t.setTimeout(fileMs)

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

t.test('a peer warns about the settings in effect, and says where each came from', async (t) => {
  const config = { network: [], apps: '~/apps', cluster: '${OVERRIDDEN}' }
  const env = { TELEPATHINE_TOKEN: '${SECRET}', TELEPATHINE_CLUSTER: 'one' }
  const stderr = await warningsAtStart(t, await start(t, 'peer', config, env, '--app-env', 'A,B'))
  t.match(stderr, '.json: option network is an empty list')
  t.match(stderr, '.json: option apps starts with ~')
  t.match(stderr, 'TELEPATHINE_TOKEN: option token contains a placeholder')
  t.match(stderr, 'option --app-env is not split')
  t.notMatch(stderr, /SECRET|option cluster/)
})

t.test('ncserver warns about its config file', async (t) => {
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
  t.test(`${command} names an invalid ${name} without printing a secret`, async (t) => {
    const script = await start(t, command, { ...others, [name]: value })
    t.equal(await script.ended, 1)
    t.match(script.stderr, new RegExp(`(json: option|configuration:) ${name}\\b.*\n$`))
    t.notMatch(script.stderr, 'SECRET')
  })
}
