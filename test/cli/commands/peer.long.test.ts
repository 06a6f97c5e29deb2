import { existsSync } from 'node:fs'
import { once } from 'node:events'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { createServer, type AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { writeFiles } from '../../apps/fixtures/hosts.js'
import { until } from '../../fixtures/until.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { counterShares } from '../../http/fixtures/counter-shares.js'
import { savedBytes } from '../../http/fixtures/saved-bytes.js'
import { freePorts, Script } from '../../fixtures/script.js'
import { noPostgres, password, postgres } from '../../queue/fixtures/postgres.js'
import { telepathine } from '../fixtures/run.js'

t.jobs = 2

async function folder(t: Test): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), 'telepathine-peer-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  return path
}

t.test('a peer prints its address, joins the cluster, and shuts down gracefully', async (t) => {
  const other = await served(t)
  const port = await freePorts(1)
  const name = `127.0.0.1:${port}`
  const data = await folder(t)
  const script = new Script(t, 'lib/cli/main.ts', ['peer', `:${port}`, other.name, '--data', data])
  t.ok(await script.prints((lines) => lines.includes(`+ ${other.name} is there`)), script.stderr)
  t.equal(script.lines[0], `${name} is up`)
  t.match(script.stdout, `http://${name}/`)
  t.match(script.stdout, `telepathine peer <host:port> ${name}`)
  t.match(await ask({ port }, '/'), { status: 200 })
  const left = new Promise<unknown[]>((resolve) => other.once('peer:stop', (...event) => resolve(event)))
  script.child.kill('SIGTERM')
  t.strictSame(await left, [name, 'left'])
  t.equal(await script.ended, 0)
  t.equal(script.stderr, '')
  t.ok(existsSync(join(data, `127.0.0.1-${port}`, 'snapshot.json')))
})

t.test('the peer and mapper commands accept comma-separated seeds, and ignore an empty seed', async (t) => {
  const [a, b] = [await served(t), await served(t)]
  const data = await folder(t)
  const peer = new Script(t, 'lib/cli/main.ts', ['peer', ':0', '', `${a.name},${b.name}`, '--no-apps', '--data', data])
  t.ok(await peer.prints((lines) => lines.includes(`+ ${a.name} is there`) && lines.includes(`+ ${b.name} is there`)))
  const [c, d] = [await served(t), await served(t)]
  const mapper = new Script(t, 'lib/cli/main.ts', ['mapper', '--seed', '', '--seed', `${c.name},${d.name}`])
  await until(() => c.livePeers().includes(d.name))
  t.equal(c.livePeers().length, 2, mapper.stderr)
})

t.test('a peer reports in one line that its port is in use', async (t) => {
  const other = await served(t)
  const { code, stdout, stderr } = await telepathine(t, ['peer', other.name, '--data', await folder(t)])
  t.match(stderr, /^telepathine: [^\n]*EADDRINUSE[^\n]*\n$/)
  t.equal(stdout, '')
  t.equal(code, 1)
})

t.test('a peer with an invalid queue or deploy key exits before it joins the cluster', async (t) => {
  const data = await folder(t)
  await writeFile(join(data, 'file'), 'no key')
  const queue = `file:${data}/file`
  const other = await served(t)
  const seen: string[] = []
  other.on('peer:new', ({ name }) => seen.push(name))
  for (const wrong of [
    ['--queue', queue],
    ['--deploy-key', join(data, 'file')],
  ]) {
    const port = await freePorts(1)
    const result = await telepathine(t, ['peer', `:${port}`, other.name, '--data', data, ...wrong])
    t.match(result, { code: 1, stdout: '', stderr: /^telepathine: [^\n]+\n$/ }, wrong.join(' '))
  }
  t.strictSame(seen, [])
})

t.test('a peer that is still starting exits on the first signal', async (t) => {
  // This broker accepts the connection but never responds.
  const broker = createServer().listen(0, '127.0.0.1')
  await once(broker, 'listening')
  const connected = new Promise((resolve) => broker.once('connection', resolve))
  t.teardown(() => broker.close())
  const { port } = broker.address() as AddressInfo
  const queue = `amqp://127.0.0.1:${port}`
  const script = new Script(t, 'lib/cli/main.ts', ['peer', ':0', '--data', await folder(t), '--queue', queue])
  await connected
  script.child.kill('SIGTERM')
  t.equal(await script.ended, 0)
})

t.test('on SIGTERM, a peer finishes the tasks that it is running or forwarding', async (t) => {
  const data = await folder(t)
  await writeFiles(data, {
    'apps/zoo/slow.js': `process.on('message', (name) => {
    console.log('begins ' + name)
    const reply = process.send.forTask()
    const look = () => require('node:fs').existsSync(name) ? reply(name) : setTimeout(look, 5)
    look()
  })`,
  })
  const port = await freePorts(1)
  const other = await served(t)
  let release: (() => void) | undefined
  new Dispatcher(other).serve('far', () => new Promise<void>((resolve) => (release = resolve)))
  const args = ['peer', `:${port}`, other.name, '--data', data, '--apps', join(data, 'apps'), '--preset', 'local']
  const script = new Script(t, 'lib/cli/main.ts', args)
  t.ok(await script.prints((lines) => lines.includes(`+ ${other.name} is there`)), script.stderr)
  await ask({ port }, '/apps/zoo/slow', { method: 'PUT', json: {} })
  t.ok(await script.prints((lines) => lines.includes('* zoo/slow runs')), script.stderr)
  const near = ask({ port }, '/apps/zoo/slow', { method: 'POST', json: 'one' })
  const far = ask({ port }, '/jobs/far', { method: 'POST', json: null })
  t.ok(await script.prints((lines) => lines.includes('[zoo/slow] begins one')), script.stderr)
  await until(() => release !== undefined)
  script.child.kill('SIGTERM')
  t.ok(await script.prints((lines) => lines.some((line) => /^2 still running.* 25 s/.test(line))), script.stderr)
  await writeFiles(data, { 'apps/zoo/one': '' })
  t.match(await near, { status: 200, json: 'one' })
  t.equal(script.child.exitCode, null)
  release?.()
  t.match(await far, { status: 200 })
  t.equal(await script.ended, 0)
})

t.test('two peers with different network keys both report the mismatch', async (t) => {
  const port = await freePorts(2)
  const peer = async (at: number, key: string, ...seeds: string[]): Promise<Script> =>
    new Script(t, 'lib/cli/main.ts', ['peer', `:${at}`, ...seeds, '--no-apps', '--data', await folder(t)], {
      TELEPATHINE_NETWORK: key,
    })
  const [a, b] = [await peer(port, 'a'.repeat(43)), await peer(port + 1, `b${'a'.repeat(42)}`, `:${port}`)]
  await until(() => /no network key in common/.test(a.stderr) && /no network key in common/.test(b.stderr))
  // Datagrams may be rejected before the TCP connection is. In that case the first rejection is logged separately, and
  // the line that is matched here may end with a count of additional rejections.
  t.match(a.stderr, /^telepathine: rejected 127\.0\.0\.1:\d+: no network key in common( \(and \d+ more\))?$/m)
})

t.test("the get, set, keys and members commands read and write a peer's state", async (t) => {
  const peer = await served(t, { http: { token: 'long-secret' } })
  const { name } = peer
  const run = async (...args: string[]) => telepathine(t, args, { TELEPATHINE_TOKEN: 'long-secret' })
  const [set, refused, text] = await Promise.all([
    run('set', name, 'load', '{"one":0.25}'),
    telepathine(t, ['set', name, 'load', '1']),
    run('set', name, 'greeting', 'hello there', '--ttl', '3600'),
  ])
  t.strictSame(set, { code: 0, stdout: '', stderr: '' })
  t.match(refused, { code: 1, stdout: '', stderr: /^telepathine: [^\n]*token[^\n]*TELEPATHINE_TOKEN\n$/ })
  t.equal(text.code, 0)
  t.strictSame(peer.get('load'), { one: 0.25 })
  const answers = await Promise.all([
    run('get', name, 'load'),
    run('get', name, 'greeting'),
    run('get', name, 'load', '--json'),
    run('get', name, 'nothing'),
    run('keys', name),
    run('members', name),
    run('members', name, '--json'),
  ])
  const [load, greeting, json, nothing, keys, members, membersJSON] = answers
  t.strictSame(load, { code: 0, stdout: '{"one":0.25}\n', stderr: '' })
  t.equal(greeting?.stdout, 'hello there\n')
  t.match(JSON.parse(json?.stdout ?? ''), { key: 'load', peer: name, value: { one: 0.25 }, expiresAt: null })
  t.match(nothing, { code: 1, stdout: '', stderr: `telepathine: ${name} has no key "nothing"\n` })
  t.equal(keys?.stdout, 'greeting\nload\n')
  t.match(members?.stdout, new RegExp(`^PEER.*\\n${name} +alive`))
  t.match(JSON.parse(membersJSON?.stdout ?? ''), [{ name, state: 'alive', self: true }])
  t.equal((await run('set', name, 'load', '--delete')).code, 0)
  t.equal(peer.get('load'), undefined)
})

t.test('with --map, the set command writes to a shared map, and get and keys read it on another peer', async (t) => {
  const [one, other] = [await served(t), await served(t)]
  other.addPeer(one.name)
  const name = 'größe/1'
  const map = other.map(name)
  const run = async (...args: string[]) => telepathine(t, [...args, '--map', name])
  const written = await Promise.all([run('set', one.name, 'a/b?', '{"n":1}'), run('set', one.name, 'mode', 'night')])
  for (const result of written) t.strictSame(result, { code: 0, stdout: '', stderr: '' })
  await until(() => map.size === 2)
  t.strictSame(map.get('a/b?'), { n: 1 })
  t.equal(one.get('mode'), undefined, 'the keys of the peer are not touched')
  const [mode, keys, nothing, both] = await Promise.all([
    run('get', other.name, 'mode'),
    run('keys', other.name),
    run('get', other.name, 'nothing'),
    run('get', other.name, 'mode', '--peer', one.name),
  ])
  t.strictSame(mode, { code: 0, stdout: 'night\n', stderr: '' })
  t.equal(keys.stdout, 'a/b?\nmode\n')
  t.match(nothing, { code: 1, stdout: '', stderr: /has no key "nothing"/ })
  t.match(both, { code: 2, stdout: '', stderr: /--peer.*cannot be used with.*--map/ })
  t.equal((await run('set', other.name, 'mode', '--delete')).code, 0)
  await until(() => !one.map(name).has('mode'))
  t.strictSame([...one.map(name).keys()], ['a/b?'])
})

for (const [setting, flags, env, expectedShares] of [
  ['--counter-handoff', ['--counter-handoff'], {}, [1, 1, 1]],
  ['neither a flag nor a variable', [], {}, [1, 1, 1]],
  ['--no-counter-handoff', ['--no-counter-handoff'], {}, [1, 2, 3]],
  ['TELEPATHINE_COUNTER_HANDOFF=false', [], { TELEPATHINE_COUNTER_HANDOFF: 'false' }, [1, 2, 3]],
] as const) {
  t.test(`with ${setting}, a restart ${expectedShares[2] === 1 ? 'reuses its' : 'adds a'} counter share`, async (t) => {
    const data = await folder(t)
    const first = await freePorts(2)
    const [seed, restarted] = [{ port: first }, { port: first + 1 }]
    async function start(peer: { port: number }, ...seeds: string[]): Promise<Script> {
      const args = ['peer', `:${peer.port}`, ...seeds, '--no-apps', '--data', data, ...flags]
      const script = new Script(t, 'lib/cli/main.ts', args, env)
      t.ok(await script.prints((lines) => lines.length > 0), script.stderr)
      // Wait until the peer has joined, because the HTTP API also accepts increments before then, and those would
      // create a new counter share.
      await until(async () => (await ask(peer, '/readyz')).status === 200)
      return script
    }

    await start(seed)
    for (const [restarts, shares] of expectedShares.entries()) {
      const script = await start(restarted, `:${seed.port}`)
      const counter = { name: 'visits', value: 5 * (restarts + 1) }
      t.strictSame((await ask(restarted, '/counters/visits', { method: 'POST', json: 5 })).json, counter)
      script.child.kill('SIGTERM')
      t.strictSame([await script.ended, script.stderr], [0, ''])
      t.strictSame((await ask(seed, '/counters')).json, { counters: [counter] })
      t.equal(await counterShares(seed), shares, `shares after ${restarts} restarts`)
    }
  })
}

for (const [flags, env, seedOption, isCompressed] of [
  [[], {}, undefined, false],
  [[], {}, true, true],
  [['--compress'], {}, undefined, true],
  [[], { TELEPATHINE_COMPRESS: 'true' }, undefined, true],
  [['--no-compress'], { TELEPATHINE_COMPRESS: 'true' }, true, false],
  [[], { TELEPATHINE_COMPRESS: 'false' }, true, false],
] as const) {
  const setting = JSON.stringify({ flags, env, seedOption })
  t.test(`the initial sync is ${isCompressed ? 'compressed' : 'plain'} with the settings ${setting}`, async (t) => {
    const seed = await served(t, { compress: seedOption })
    const text = 'a line of text\n'.repeat(5_000)
    seed.map('pages').set('home', text)
    const peer = { port: await freePorts(1) }
    const args = ['peer', `:${peer.port}`, seed.name, '--no-apps', '--data', await folder(t), ...flags]
    const script = new Script(t, 'lib/cli/main.ts', args, env)
    t.ok(await script.prints((lines) => lines.length > 0), script.stderr)
    await until(async () => (await ask(peer, '/maps/pages/home')).status === 200)
    t.equal((await savedBytes(peer)).received > 0, isCompressed)
  })
}

t.test('the hear command streams events, and the know command streams key changes', async (t) => {
  const peer = await served(t)
  const hear = new Script(t, 'lib/cli/main.ts', ['hear', peer.name, 'order:*', '--count', '2'])
  const know = new Script(t, 'lib/cli/main.ts', ['know', peer.name, '--json'])
  // A command's first output is the only sign that it has subscribed, so keep publishing until then.
  const telling = setInterval(() => {
    peer.set('key', { n: 1 })
    peer.say('order:new', { id: 1 })
  }, 50)
  t.teardown(() => clearInterval(telling))
  t.equal(await hear.ended, 0)
  t.strictSame(
    hear.lines,
    Array.from({ length: 2 }, () => `${peer.name} order:new {"id":1}`),
  )
  t.ok(await know.prints((lines) => lines.length > 0), know.stderr)
  t.strictSame(JSON.parse(know.lines[0] ?? ''), { peer: peer.name, key: 'key', value: { n: 1 }, expiresAt: null })
  know.child.kill('SIGINT')
  t.equal(await know.ended, 0, 'it exits cleanly on Ctrl-C')
})

t.test('a command reports an error if its peer is unreachable or stops mid-stream', async (t) => {
  const port = await freePorts(1)
  const { code, stderr } = await telepathine(t, ['members', `:${port}`])
  t.equal(code, 1)
  t.match(stderr, new RegExp(`^telepathine: no peer is listening at 127\\.0\\.0\\.1:${port}[^\\n]*\\n$`))
  const peer = await served(t)
  const hear = new Script(t, 'lib/cli/main.ts', ['hear', peer.name])
  const telling = setInterval(() => peer.say('x'), 50)
  t.ok(await hear.prints((lines) => lines.length > 0))
  clearInterval(telling)
  await peer.stop()
  t.equal(await hear.ended, 1)
  t.match(hear.stderr, `telepathine: ${peer.name} has stopped\n`)
})

t.test('if the data directory cannot be created, the error names the path and the --data option', async (t) => {
  const data = join(t.testdir({ file: '' }), 'file', 'data')
  const { code, stderr } = await telepathine(t, ['peer', ':0', '--data', data])
  t.equal(code, 1)
  t.match(stderr, /option --data: cannot write to the data folder .*data: .*; set --data or TELEPATHINE_DATA/)
})

t.test('peers discover each other through PostgreSQL and accept jobs', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const data = await folder(t)
  const port = await freePorts(2)
  const [first, second] = [`127.0.0.1:${port}`, `127.0.0.1:${port + 1}`]
  const config = join(data, 'peer.json')
  const inQuery = `${server.url.replace(`:${password}`, '')}?password=${password}`
  await writeFile(config, JSON.stringify({ queue: inQuery, queueName: 'app' }))
  const env = {
    TELEPATHINE_NETWORK: 'the key of this test',
    TELEPATHINE_TOKEN: 'the-token-of-this-test',
    DEBUG: 'telepathine:queue',
  }
  const start = (args: string[], more = {}): Script =>
    new Script(t, 'lib/cli/main.ts', ['peer', ...args, '--data', data, '--no-apps'], { ...env, ...more })
  const one = start([`auto:${port}`, '--queue-name', 'app'], { TELEPATHINE_QUEUE: server.url })
  const other = start([`auto:${port + 1}`, '--config', config])
  t.ok(await one.prints((lines) => lines.includes(`+ ${second} is there`)), one.stderr)
  t.ok(await other.prints((lines) => lines.includes(`+ ${first} is there`)), other.stderr)

  const sent = await telepathine(t, ['send', first, 'invoice', '--job', '--durable'], env)
  t.equal(sent.code, 0, sent.stderr)
  const listed = await telepathine(t, ['queue', second, 'invoice', '--state', 'waiting'], env)
  t.match(listed.stdout, sent.stdout.trim(), listed.stderr)

  await server.kill()
  await until(() => [one, other].every(({ stderr }) => stderr.includes('the queue postgres://')))
  const shown: unknown[] = []
  const headers = { authorization: `Bearer ${env.TELEPATHINE_TOKEN}` }
  for (const at of [port, port + 1]) {
    for (const path of ['/', '/queues', '/schedules', '/metrics', '/readyz', '/peers']) {
      shown.push(await ask({ port: at }, path, { headers }))
    }
  }
  shown.push(await telepathine(t, ['peer', ':0', '--data', data, '--config', config]))
  for (const { stdout, stderr } of [one, other]) shown.push(stdout, stderr)
  t.match(JSON.stringify(shown), 'ERR_QUEUE')
  t.notMatch(JSON.stringify(shown), password)
})
