import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { NCAgent } from '../../lib/netcluster/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { Script } from '../fixtures/script.js'
import { ask, served } from '../http/fixtures/ask.js'
import { socketFolder } from '../netcluster/fixtures/channels.js'
import { telepathine } from '../cli/fixtures/run.js'

t.setTimeout(fileTimeoutMs)

const network = 'a-network-key-of-some-length'

t.test('every command rejects a reachable port without a key, and shows how to create one', async (t) => {
  const socketdir = await socketFolder(t)
  const config = join(socketdir, 'config.json')
  await writeFile(config, JSON.stringify({ socketdir, channels: { control: {}, A: {} } }))
  for (const args of [
    ['peer', '192.0.2.1:0', '--data', socketdir],
    ['peer', ':0', '--bind', '0.0.0.0', '--data', socketdir],
    ['mapper', '--address', '192.0.2.1'],
    ['agent', socketdir, '--address', '192.0.2.1'],
    ['ncserver', config],
  ]) {
    const stderr = /^telepathine: [^\n]*requires a network key[^\n]*npx telepathine keygen[^\n]*\n$/
    t.match(await telepathine(t, args, { TELEPATHINE_INSECURE: 'false' }), { code: 1, stdout: '', stderr }, args[0])
  }
})

t.test('a peer serves anonymous reads only with --insecure or --no-private', async (t) => {
  const data = await socketFolder(t)
  for (const [args, env, status] of [
    [['--insecure'], {}, 200],
    [[], { TELEPATHINE_INSECURE: 'true' }, 200],
    [['--insecure'], { TELEPATHINE_NETWORK: network }, 401],
    [['--no-private'], { TELEPATHINE_NETWORK: network }, 200],
  ] as const) {
    const common = ['peer', ':0', '--bind', '0.0.0.0', '--no-apps', '--json', '--data', data]
    const script = new Script(t, 'lib/cli/main.ts', [...common, ...args], env)
    t.ok(await script.prints((lines) => lines.length > 0), script.stderr)
    const port = Number(JSON.parse(script.lines[0] ?? '').name.split(':')[1])
    t.match(await ask({ port }, '/peers'), { status }, JSON.stringify([args, Object.keys(env)]))
    script.child.kill('SIGTERM')
    await script.ended
  }
})

t.test('TELEPATHINE_INSECURE also applies to a configuration that an agent sends to ncserver', async (t) => {
  const socketdir = await socketFolder(t)
  const path = join(socketdir, 'config.json')
  const config = { socketdir, connecttonet: false, channels: { control: {} } }
  await writeFile(path, JSON.stringify(config))
  const script = new Script(t, 'lib/cli/main.ts', ['ncserver', path], { TELEPATHINE_INSECURE: 'true' })
  t.ok(await script.prints((lines) => lines.length > 0), script.stderr)
  const agent = new NCAgent({ socketdir })
  t.teardown(() => agent.disconnect())
  await agent.connect('control')
  const request = (name: string, data?: object) => {
    agent.emit(`nc-control-${name}`, data)
    return new Promise((resolve) => agent.once(`nc-control-${name}-response`, resolve))
  }
  t.match(await request('showconfig'), { data: { insecure: true } })
  t.match(await request('reloadconfig', { ...config, dumpnet: false }), { data: 'done' })
  t.match(await request('showconfig'), { data: { insecure: true, dumpnet: false } })
})

t.test("clients say that the peer needs a token, not that the user's is wrong", async (t) => {
  const peer = await served(t, { network })
  const stderr = /^telepathine: [^\n]*the peer needs a token[^\n]* give it http.token, --token or TELEPATHINE_TOKEN\n$/
  for (const [command, ...args] of [['top'], ['members'], ['get', 'key'], ['hear', 'news'], ['queue']] as const) {
    const result = await telepathine(t, [command, peer.name, ...args], { TELEPATHINE_TOKEN: 'a-long-access-token' })
    t.match(result, { code: 1, stderr }, command)
  }
})

t.test('top says that a wrong token was rejected', async (t) => {
  const peer = await served(t, { http: { token: 'a-long-access-token' } })
  const result = await telepathine(t, ['top', peer.name], { TELEPATHINE_TOKEN: 'another-token' })
  t.match(result, { code: 1, stderr: /rejected the token/ })
})

t.test("a peer's banner shows a URL and a command that work, or says what is missing", async (t) => {
  const common = ['--bind', '127.0.0.1', '--no-apps', '--data', await socketFolder(t)]
  const [usable, unusable] = [
    /\d\/\n.*\d \(with the same network setting\)$/,
    /TELEPATHINE_TOKEN set\)\n(?!.*--insecure)/,
  ]
  for (const [address, env, expected] of [
    [':0', { TELEPATHINE_NETWORK: network, TELEPATHINE_INSECURE: 'true' }, unusable],
    [':0', { TELEPATHINE_NETWORK: network, TELEPATHINE_TOKEN: 'a-long-access-token' }, usable],
    ['192.0.2.1:0', {}, unusable],
    ['192.0.2.1:0', { TELEPATHINE_INSECURE: 'true' }, /\d\/\n.*\d --insecure$/],
  ] as const) {
    const script = new Script(t, 'lib/cli/main.ts', ['peer', address, ...common], env)
    t.ok(await script.prints((lines) => lines.length > 2), script.stderr)
    t.match(script.lines.slice(1, 3).join('\n'), expected)
    script.child.kill('SIGTERM')
    await script.ended
  }
})

t.test('ncserver does not run without a key if the environment has one', async (t) => {
  const socketdir = await socketFolder(t)
  const path = join(socketdir, 'config.json')
  await writeFile(path, JSON.stringify({ socketdir, listen: '127.0.0.1:0', channels: { control: {} } }))
  const result = await telepathine(t, ['ncserver', path, '--insecure'], { TELEPATHINE_NETWORK: network })
  t.match(result, { code: 1, stderr: /doesn't read TELEPATHINE_NETWORK: set network in the config file/ })
})
