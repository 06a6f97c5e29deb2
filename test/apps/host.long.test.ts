import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { captureWarnings } from '../fixtures/warnings.js'
import { AppHost, type Standing } from '../../lib/apps/index.js'
import { manifestHash, signManifest } from '../../lib/apps/bundle/manifest.js'
import { rankPeers } from '../../lib/apps/rollout/app-state.js'
import { subscribe } from '../../lib/diagnostics.js'
import type { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { ask, served } from '../http/fixtures/ask.js'
import { isAlive } from '../cli/fixtures/demo.js'
import { archiveOf, type Entry, tarOf, tempFolder } from './fixtures/archive.js'
import { until } from '../fixtures/until.js'
import { contentsOf, deployed, hosted, type Hosted, settled, writeFiles } from './fixtures/hosts.js'
import { deployKeys } from './fixtures/keys.js'

const keys = deployKeys()
const deployKeys_ = [keys.publicKey]
const echo = (tag: string) =>
  `process.on('message', task => process.send({ tag: ${JSON.stringify(tag)}, task, pid: process.pid }))`

const failed =
  (error: RegExp) =>
  (standing: Standing): boolean => {
    return standing.state === 'failed' && error.test(standing.error ?? '')
  }

t.test("starts and stops an app from each peer's local apps directory", async (t) => {
  const a = await hosted(t)
  const b = await hosted(t, {}, [a.peer.name])
  const c = await hosted(t, {}, [a.peer.name])
  for (const { folder } of [a, b]) await writeFiles(folder, { 'apps/zoo/echo.js': echo('own') })
  const order = a.host.run('zoo/echo')
  await settled([a, b], 'zoo/echo', order, ({ state }) => state === 'running')
  await settled([c], 'zoo/echo', order, failed(/must contain echo, echo\.js/))
  await new Dispatcher(c.peer).waitFor('apps/zoo/echo', { count: 2 })
  const answer = await ask(c.peer, '/apps/zoo/echo', { method: 'POST', json: 'hi' })
  t.match(answer, { status: 200, json: { tag: 'own', task: 'hi' } }, 'from a peer that has it not')
  t.match((await ask(a.peer, '/')).text, /processes<\/h1>\nzoo\/echo<br>/)
  const { pid } = answer.json as { pid: number }
  const again = b.host.run('zoo/echo')
  await settled([a, b], 'zoo/echo', again, ({ state }) => state === 'running')
  t.ok(isAlive(pid), 'an app that runs is left running')
  for (let i = 0; i < 2; i++) {
    const halt = b.host.halt('zoo/echo')
    await settled([a, b, c], 'zoo/echo', halt, ({ state }) => state === 'stopped')
  }
  t.notOk(isAlive(pid))
  t.match(await ask(a.peer, '/apps/zoo/echo', { method: 'POST', json: 'hi' }), { status: 404 })
})

t.test('distributes signed code to all peers, including those that join later', async (t) => {
  const source = await tempFolder(t)
  await writeFiles(source, { 'echo.js': echo('1'), 'node_modules/x/index.js': '' })
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const b = await hosted(t, { deployKeys: deployKeys_ }, [a.peer.name])
  const stranger = await hosted(t, {}, [a.peer.name])
  const hash = await deployed(a.host, source, 'zoo', 1, keys.privateKey)
  const order = a.host.run('zoo/echo', { hash })
  await settled([a, b], 'zoo/echo', order, ({ state, version }) => state === 'running' && version === 1)
  await settled([stranger], 'zoo/echo', order, failed(/does not accept deployments/))
  await a.host.stop()
  await a.peer.stop()
  const late = await hosted(t, { deployKeys: deployKeys_ }, [b.peer.name])
  await settled([late], 'zoo/echo', order, ({ state }) => state === 'running')
  await writeFiles(source, { 'echo.js': echo('2') })
  const next = await deployed(late.host, source, 'zoo', 2, keys.privateKey)
  const update = late.host.run('zoo/echo', { hash: next })
  await settled([b, late], 'zoo/echo', update, ({ state, version }) => state === 'running' && version === 2)
  t.match(await ask(b.peer, '/apps/zoo/echo', { method: 'POST', json: 0 }), { json: { tag: '2' } })
})

t.test('rejects and reports untrusted, modified and outdated code', async (t) => {
  const source = await tempFolder(t)
  await writeFiles(source, { 'echo.js': echo('1') })
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const told: string[] = []
  a.host.on('refused', ({ reason }) => told.push(reason))
  const denied = (message: RegExp) => ({ code: 'ERR_DENIED', message })
  await t.rejects(deployed(a.host, source, 'zoo', 1, deployKeys().privateKey), denied(/not signed by/))
  await deployed(a.host, source, 'zoo', 5, keys.privateKey)
  await t.rejects(deployed(a.host, source, 'zoo', 4, keys.privateKey), denied(/at least 5, got 4/))
  const closed = await hosted(t)
  await t.rejects(deployed(closed.host, source, 'zoo', 9, keys.privateKey), {
    code: 'ERR_DENIED',
    message: /not accept deployments/,
  })
  const { packApp, deployApp } = await import('../../lib/apps/index.js')
  await writeFiles(source, { 'echo.js': echo('6') })
  await using packed = await packApp(source)
  const { signed } = deployApp(packed, { app: 'zoo', version: 6, cluster: 'telepathine', privateKey: keys.privateKey })
  async function* other(change: (bytes: Buffer) => Buffer) {
    const { readFile } = await import('node:fs/promises')
    yield change(await readFile(packed.archive))
  }
  const flipped = other((bytes) => (bytes.writeUInt8(bytes.readUInt8(60) ^ 1, 60), bytes))
  await t.rejects(a.host.deploy(signed, flipped), { code: 'ERR_DENIED', message: /must match its signed manifest/ })
  await t.rejects(
    a.host.deploy(
      signed,
      other((bytes) => bytes.subarray(1)),
    ),
    { code: 'ERR_DENIED', message: /truncated/ },
  )
  const longer = other((bytes) => Buffer.concat([bytes, bytes]))
  await t.rejects(a.host.deploy(signed, longer), { code: 'ERR_DENIED', message: /larger than its manifest says/ })
  t.equal(told.length, 5)
  t.equal(a.host.versions('zoo').length, 1)
  await a.host.deploy(
    signed,
    other((bytes) => bytes),
  )
  t.equal(a.host.versions('zoo').length, 2)
})

t.test('notifies other peers when it rejects an archive with links or unsafe paths', async (t) => {
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const b = await hosted(t, {}, [a.peer.name])
  await new Dispatcher(b.peer).waitFor('telepathine.apps', { count: 2 })
  const heard: unknown[] = []
  b.peer.hear('apps:refused', (data) => heard.push(data))
  const cases: readonly (readonly [Entry, RegExp])[] = [
    [
      { path: 'w.js', type: 'SymbolicLink', linkpath: '/etc/passwd' },
      /must be a file or a directory, got a SymbolicLink/,
    ],
    [{ path: 'w.js', type: 'Link', linkpath: '../../secret' }, /"w.js" must be a file or a directory, got a Link/],
    [{ path: '../w.js', body: 'x' }, /"..\/w.js" has the segment ".."/],
    [{ path: 'a//w.js', body: 'x' }, /has an empty segment/],
  ]
  for (const [n, [entry, message]] of cases.entries()) {
    const { archive, manifest } = await archiveOf(t, tarOf([entry]), 1)
    const signed = signManifest({ ...manifest, version: n + 1 }, keys.privateKey)
    await t.rejects(a.host.deploy(signed, contentsOf(archive)), { code: 'ERR_DENIED', message })
  }
  await until(() => heard.length === cases.length)
  t.match(
    heard,
    cases.map(([, reason]) => ({ app: 'zoo', reason })),
  )
  const held = await readdir(join(a.folder, 'data'), { recursive: true })
  t.strictSame(
    held.filter((path) => /^hosts\/.+\//.test(path)),
    [],
  )
  t.equal(a.host.versions('zoo').length, 0)
})

t.test("doesn't run an older version, or code that was signed for another app", async (t) => {
  const source = await tempFolder(t)
  const a = await hosted(t, { deployKeys: deployKeys_ })
  await writeFiles(source, { 'echo.js': echo('1') })
  const old = await deployed(a.host, source, 'zoo', 1, keys.privateKey)
  await writeFiles(source, { 'echo.js': echo('2') })
  const hash = await deployed(a.host, source, 'zoo', 2, keys.privateKey)
  const older = failed(/version 1 of zoo is older than version 2/)
  await settled([a], 'zoo/echo', a.host.run('zoo/echo', { hash: old }), older)
  await settled([a], 'bank/echo', a.host.run('bank/echo', { hash }), failed(/must be for app bank, got zoo/))
  await settled([a], 'zoo/echo', a.host.run('zoo/echo', { hash }), ({ state }) => state === 'running')
})

t.test('ignores an invalid desired state', async (t) => {
  const a = await hosted(t)
  await writeFiles(a.folder, { 'apps/zoo/echo.js': echo('own'), 'secret.js': echo('secret') })
  const at = Date.now()
  const nonsense: [string, unknown][] = [
    ['apps:want:../secret', { run: true, order: '0'.repeat(16), at }],
    ['apps:want:zoo/../../secret', { run: true, order: '0'.repeat(16), at }],
    ['apps:want:zoo/echo', { run: 'yes', order: '0'.repeat(16), at }],
    ['apps:want:zoo/echo', { run: true, order: 'x', at }],
    ['apps:want:zoo/echo', { run: true, order: '0'.repeat(16), at, peers: -1 }],
    ['apps:want:zoo/echo', null],
    ['apps:want:zoo/echo', { run: true, order: '0'.repeat(16), at, hash: '../../secret' }],
  ]
  for (const [key, value] of nonsense) {
    a.peer.set(key, value)
    a.host.run('zoo/other') // Makes the host re-read its keys.
    t.strictSame(
      a.host.apps().map(({ name }) => name),
      ['zoo/other'],
      `${key} ${JSON.stringify(value)}`,
    )
  }
  t.equal((await ask(a.peer, '/')).text.includes('echo'), false)
})

t.test('runs an app on the requested number of peers, and fails over when one leaves', async (t) => {
  const a = await hosted(t)
  const all = [a, await hosted(t, {}, [a.peer.name]), await hosted(t, {}, [a.peer.name])]
  for (const { folder } of all) await writeFiles(folder, { 'apps/zoo/echo.js': echo('own') })
  await new Dispatcher(a.peer).waitFor('telepathine.apps', { count: 3 })
  a.host.run('zoo/echo', { peers: 1 })
  const work = new Dispatcher(a.peer)
  await work.waitFor('apps/zoo/echo')
  const [first] = a.host.app('zoo/echo')?.chosen ?? []
  t.strictSame(
    work.workers('apps/zoo/echo').map(({ peer }) => peer),
    [first],
  )
  const one = all.find(({ peer }) => peer.name === first)
  await one?.host.stop()
  await one?.peer.stop()
  const rest = all.filter((each) => each !== one)
  await Promise.race(rest.map(({ peer }) => new Dispatcher(peer).waitFor('apps/zoo/echo')))
  t.pass()
})

t.test('keeps the old version running if the new one fails to start', async (t) => {
  const source = await tempFolder(t)
  await writeFiles(source, { 'echo.js': echo('1') })
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const good = a.host.run('zoo/echo', { hash: await deployed(a.host, source, 'zoo', 1, keys.privateKey) })
  await settled([a], 'zoo/echo', good, ({ state }) => state === 'running')
  await writeFiles(source, { 'echo.js': 'nonsense(' })
  const bad = a.host.run('zoo/echo', { hash: await deployed(a.host, source, 'zoo', 2, keys.privateKey) })
  await settled([a], 'zoo/echo', bad, failed(/SyntaxError/))
  t.match(await ask(a.peer, '/apps/zoo/echo', { method: 'POST', json: 0 }), { status: 200, json: { tag: '1' } })
})

t.test('deployed code survives a host restart, and only the last two versions are kept', async (t) => {
  const source = await tempFolder(t)
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const hashes: string[] = []
  for (let version = 1; version <= 3; version++) {
    await writeFiles(source, { 'echo.js': echo(String(version)) })
    hashes.push(await deployed(a.host, source, 'zoo', version, keys.privateKey))
  }
  await a.host.stop()
  const data = join(a.folder, 'data')
  const b = await hosted(t, { deployKeys: deployKeys_, data })
  t.equal(b.host.versions('zoo').length, 2)
  const order = b.host.run('zoo/echo', { hash: hashes[2] ?? '' })
  await settled([b], 'zoo/echo', order, ({ state, version }) => state === 'running' && version === 3)
  t.throws(() => b.host.run('zoo/echo', { hash: hashes[0] ?? '' }), { code: 'ERR_KEY' })
  await b.host.stop()
  const distrusting = await hosted(t, { deployKeys: [deployKeys().publicKey], data })
  t.equal(distrusting.host.versions('zoo').length, 0, 'a key that is trusted no more')
  t.ok(existsSync(join(data, 'manifests/zoo/3.json')))
})

t.test('messages that an app sends outside a task are broadcast as events', async (t) => {
  const a = await hosted(t)
  const b = await hosted(t, {}, [a.peer.name])
  await writeFiles(a.folder, { 'apps/zoo/clock.js': 'setInterval(() => process.send({ tick: 1 }), 5)' })
  const heard = new Promise((resolve) => b.peer.hear('apps:news:zoo/clock', (data, from) => resolve([data, from])))
  a.host.run('zoo/clock')
  t.strictSame(await heard, [{ tick: 1 }, a.peer.name])
})

const answers = async (peer: Telepathine, app: string) => ask(peer, `/apps/${app}`, { method: 'POST', json: 0 })
const version = (number: number) => (standing: Standing) => standing.state === 'running' && standing.version === number

t.test("doesn't roll out a version that fails on the first peer", async (t) => {
  const source = await tempFolder(t)
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const all = [a]
  for (let n = 0; n < 2; n++) all.push(await hosted(t, { deployKeys: deployKeys_ }, [a.peer.name]))
  await new Dispatcher(a.peer).waitFor('telepathine.apps', { count: 3 })
  const deploy = async (number: number, text: string) => {
    await writeFiles(source, { 'echo.js': text })
    return a.host.run('zoo/echo', { hash: await deployed(a.host, source, 'zoo', number, keys.privateKey) })
  }
  await settled(all, 'zoo/echo', await deploy(1, echo('1')), version(1))
  const running: string[] = []
  for (const { host } of all) host.on('state', (_, { state, order }) => state === 'running' && running.push(order))
  // This version starts successfully but exits a moment later.
  const bad = await deploy(2, `${echo('2')}; setTimeout(() => process.exit(7), 200)`)
  const { chosen = [] } = a.host.app('zoo/echo') ?? {}
  const [first] = rankPeers('zoo/echo', chosen)
  await settled(
    all.filter(({ peer }) => peer.name === first),
    'zoo/echo',
    bad,
    failed(/did not stay up.*exit code 7/),
  )
  await settled(
    all.filter(({ peer }) => peer.name !== first),
    'zoo/echo',
    bad,
    failed(new RegExp(`not started, because it failed on ${first}`)),
  )
  t.notOk(running.includes(bad), 'nobody said of the bad one that it runs')
  for (const { peer } of all) t.match(await answers(peer, 'zoo/echo'), { status: 200, json: { tag: '1' } })
  await settled(all, 'zoo/echo', await deploy(3, echo('3')), version(3))
})

/** Source of an app that waits until a file named after the task exists, then responds with its process ID. */
const patient = `process.on('message', (name) => {
  console.log('begins ' + name)
  const reply = process.send.forTask()
  const look = () => require('node:fs').existsSync(name) ? reply(process.pid) : setTimeout(look, 5)
  look()
})`

/** Resolves when the app has started the task `name`. */
const begins = ({ host }: Hosted, name: string): Promise<void> =>
  new Promise((resolve) => {
    host.on('output', (_, line) => line === `begins ${name}` && resolve())
  })

t.test('a host warns once when tasks queue behind a listener that runs one at a time', async (t) => {
  const a = await hosted(t)
  const work = new Dispatcher(a.peer)
  await writeFiles(a.folder, { 'apps/zoo/slow.js': `process.on('message', (n) => setTimeout(process.send, 20, n))` })
  a.host.run('zoo/slow')
  await work.waitFor('apps/zoo/slow')
  const warnings = await captureWarnings(async () => {
    t.strictSame(await Promise.all([1, 2, 3, 4].map((n) => work.request('apps/zoo/slow', n))), [1, 2, 3, 4])
  })
  t.match(warnings, { length: 1, 0: /zoo\/slow.*one task at a time.*forTask\(\)/ })
})

t.test('a host that is shutting down rejects new tasks and waits for running ones', async (t) => {
  const a = await hosted(t)
  await writeFiles(a.folder, { 'apps/zoo/patient.js': patient })
  await settled([a], 'zoo/patient', a.host.run('zoo/patient'), ({ state }) => state === 'running')
  const begun = begins(a, 'one')
  const one = ask(a.peer, '/apps/zoo/patient', { method: 'POST', json: 'one' })
  await begun
  let isStopped = false
  const stopped = a.host.stop().then(() => (isStopped = true))
  const two = await ask(a.peer, '/apps/zoo/patient', { method: 'POST', json: 'two' })
  t.match(two, { status: 503, headers: { 'retry-after': '1' } }, 'a new task is to come again')
  t.notOk(isStopped)
  await writeFiles(a.folder, { 'apps/zoo/one': '' })
  const { status, json } = await one
  t.equal(status, 200)
  await stopped
  t.notOk(isAlive(json as number))
})

t.test('a plain peer.stop() finishes a running task, and the app serves again after start()', async (t) => {
  const caller = await served(t)
  const work = new Dispatcher(caller)
  const a = await hosted(t, {}, [caller.name])
  await writeFiles(a.folder, { 'apps/zoo/patient.js': patient, 'apps/zoo/two': '' })
  await settled([a], 'zoo/patient', a.host.run('zoo/patient'), ({ state }) => state === 'running')
  await work.waitFor('apps/zoo/patient')
  const begun = begins(a, 'one')
  const one = work.request('apps/zoo/patient', 'one')
  await begun

  const stopped = a.peer.stop()
  await t.rejects(work.request('apps/zoo/patient', 'two', { timeout: 1_000 }), { maybeExecuted: false })
  await writeFiles(a.folder, { 'apps/zoo/one': '' })
  const pid = await one
  await stopped

  await a.peer.start().ready()
  await work.waitFor('apps/zoo/patient')
  t.equal(await work.request('apps/zoo/patient', 'two'), pid, 'the same process responds')
})

t.test("stop() rejects for a handler's unfinished push, but not for one that a listener never answers", async (t) => {
  for (const [code, expected] of [
    ['module.exports = () => new Promise(() => console.log("begun"))', 'ERR_TIMEOUT'],
    ['process.on("message", () => console.log("begun"))', undefined],
  ]) {
    const a = await hosted(t)
    const work = new Dispatcher(a.peer)
    await writeFiles(a.folder, { 'apps/zoo/log.cjs': code })
    a.host.run('zoo/log')
    await work.waitFor('apps/zoo/log')
    await Promise.all([once(a.host, 'output'), work.push('apps/zoo/log')])
    await captureWarnings(async () => t.equal(await a.peer.stop({ grace: 0 }).catch((error) => error.code), expected))
  }
})

t.test("when a listener's process exits, only the push that made it throw emits error", async (t) => {
  const a = await hosted(t)
  const work = new Dispatcher(a.peer)
  const errors: Error[] = []
  a.peer.on('error', (error) => errors.push(error))
  const code = 'process.on("message", (line) => { if (line === "bad") throw new Error("bad line") })'
  await writeFiles(a.folder, { 'apps/zoo/log.cjs': code })
  a.host.run('zoo/log')
  await work.waitFor('apps/zoo/log')
  await captureWarnings(async () => {
    for (const line of ['first', 'second', 'bad']) await work.push('apps/zoo/log', line)
    await until(() => errors.length > 0 && work.stats.inflight === 0)
  })
  t.match(errors, { length: 1, 0: { code: 'ERR_HANDLER', message: /bad line/ } })
})

t.test('a listener receives every push, even if each leaves a timer and sends nothing', async (t) => {
  const a = await hosted(t)
  const work = new Dispatcher(a.peer)
  const code = `let n = 0
    process.on('message', (asks) => asks ? process.send(n) : setTimeout(() => {}, 600_000, n++))`
  await writeFiles(a.folder, { 'apps/zoo/log.cjs': code })
  a.host.run('zoo/log')
  await work.waitFor('apps/zoo/log')
  for (let n = 0; n < 10; n++) await work.push('apps/zoo/log', false)
  t.equal(await work.request('apps/zoo/log', true), 10)
  await captureWarnings(() => a.peer.stop({ grace: 0 }))
})

t.test('running tasks fail when the grace period expires, and a second stop() can shorten that period', async (t) => {
  for (const [options, ...graces] of [
    [{ grace: 1 }, undefined],
    [{}, 1],
    [{}, undefined, 0],
  ] as const) {
    const a = await hosted(t, options)
    await writeFiles(a.folder, { 'apps/zoo/patient.js': patient })
    await settled([a], 'zoo/patient', a.host.run('zoo/patient'), ({ state }) => state === 'running')
    const begun = begins(a, 'one')
    const one = ask(a.peer, '/apps/zoo/patient', { method: 'POST', json: 'one' })
    await begun
    await Promise.all(graces.map((grace) => a.host.stop(grace === undefined ? {} : { grace })))
    t.match(await one, { status: 502, json: { error: { code: 'ERR_PEER_LOST', maybeExecuted: true } } })
  }
  const { peer, host } = await hosted(t)
  t.throws(() => host.stop({ grace: -1 }), { code: 'ERR_OPTION' })
  t.throws(() => new AppHost(peer, { grace: -1 }), { code: 'ERR_OPTION' })
})

t.test('a stopped app finishes its tasks, even if it is restarted in the meantime', async (t) => {
  const a = await hosted(t)
  await writeFiles(a.folder, { 'apps/zoo/patient.js': patient })
  const run = (): Promise<void> =>
    settled([a], 'zoo/patient', a.host.run('zoo/patient'), ({ state }) => state === 'running')
  await run()
  const begun = begins(a, 'one')
  const one = ask(a.peer, '/apps/zoo/patient', { method: 'POST', json: 'one' })
  await begun
  const halted = a.host.halt('zoo/patient')
  const work = new Dispatcher(a.peer)
  await until(() => work.workers('apps/zoo/patient').length === 0)
  t.not(a.host.app('zoo/patient')?.peers[a.peer.name]?.order, halted, 'it is not stopped yet')
  await run()
  await writeFiles(a.folder, { 'apps/zoo/two': '' })
  const two = await ask(a.peer, '/apps/zoo/patient', { method: 'POST', json: 'two' })
  await writeFiles(a.folder, { 'apps/zoo/one': '' })
  const { status, json } = await one
  t.equal(status, 200)
  t.not(json, two.json, 'another process has replaced it in the meantime')
  await until(() => !isAlive(json as number))
})

t.test('the desired state survives a full cluster restart', async (t) => {
  const source = await tempFolder(t)
  await writeFiles(source, { 'echo.js': echo('1') })
  const folders = [await tempFolder(t), await tempFolder(t)] as const
  const at = (n: 0 | 1) => ({ deployKeys: deployKeys_, data: join(folders[n], 'data') })
  const a = await hosted(t, at(0))
  const b = await hosted(t, at(1), [a.peer.name])
  const hash = await deployed(a.host, source, 'zoo', 1, keys.privateKey)
  const order = a.host.run('zoo/echo', { hash })
  await settled([a, b], 'zoo/echo', order, version(1))
  const stop = async (...some: Hosted[]) => {
    for (const { host, peer } of some) await Promise.all([host.stop(), peer.stop()])
  }
  await stop(a, b)
  const c = await hosted(t, at(1))
  await settled([c], 'zoo/echo', order, version(1))
  t.match(await answers(c.peer, 'zoo/echo'), { status: 200, json: { tag: '1' } })
  const halt = c.host.halt('zoo/echo')
  await settled([c], 'zoo/echo', halt, ({ state }) => state === 'stopped')
  const states: string[] = []
  const d = await hosted(t, at(0), [c.peer.name], (host) => host.on('state', (_, { state }) => states.push(state)))
  await d.peer.ready()
  await until(() => d.host.app('zoo/echo')?.want.order === halt)
  t.strictSame(states, [], 'who was away when it was stopped does not start it again')
  t.equal(c.host.app('zoo/echo')?.want.run, false)
})

t.test('the newer desired state wins, even if the older one arrives last', async (t) => {
  const a = await hosted(t)
  const b = await hosted(t, {}, [a.peer.name])
  await writeFiles(a.folder, { 'apps/zoo/echo.js': echo('own') })
  await new Dispatcher(a.peer).waitFor('telepathine.apps', { count: 2 })
  const order = a.host.run('zoo/echo')
  await settled([a], 'zoo/echo', order, ({ state }) => state === 'running')
  const { at = 0 } = a.host.app('zoo/echo')?.want ?? {}
  b.peer.set('apps:want:zoo/echo', { run: false, order: 'f'.repeat(16), at: at - 1 })
  const heard = new Promise((resolve) => a.peer.know('apps:want:zoo/echo', (_, value) => resolve(value)))
  await heard
  await until(() => (b.peer.get('apps:want:zoo/echo') as { order: string }).order === order)
  await until(() => (a.peer.get('apps:want:zoo/echo') as { order: string }).order === order)
  t.match(a.host.app('zoo/echo'), { want: { order, run: true }, peers: { [a.peer.name]: { state: 'running' } } })
})

t.test('an app fails to start if maxApps is reached, but can be started after another app has stopped', async (t) => {
  const a = await hosted(t, { maxApps: 1 })
  await writeFiles(a.folder, { 'apps/zoo/echo.js': echo('own'), 'apps/zoo/other.js': echo('other') })
  await settled([a], 'zoo/echo', a.host.run('zoo/echo'), ({ state }) => state === 'running')
  const order = a.host.run('zoo/other')
  t.match(a.host.app('zoo/other')?.peers[a.peer.name], { state: 'failed', order, error: /already runs 1 apps/ })
  t.match(await answers(a.peer, 'zoo/other'), { status: 503, headers: { 'retry-after': '1' } }, 'wanted, and not there')
  t.match(await answers(a.peer, 'zoo/nothing'), { status: 404 })
  await settled([a], 'zoo/echo', a.host.halt('zoo/echo'), ({ state }) => state === 'stopped')
  await settled([a], 'zoo/other', a.host.run('zoo/other'), ({ state }) => state === 'running')
})

t.test('deletes the files of old versions unless they are running or needed for a rollback', async (t) => {
  const source = await tempFolder(t)
  const a = await hosted(t, { deployKeys: deployKeys_ })
  const trees = async () => (await readdir(join(a.folder, 'data/trees'))).length - 1
  for (let number = 1; number <= 4; number++) {
    await writeFiles(source, { 'echo.js': echo(String(number)) })
    const hash = await deployed(a.host, source, 'zoo', number, keys.privateKey)
    if (number === 1) await settled([a], 'zoo/echo', a.host.run('zoo/echo', { hash }), version(1))
  }
  t.equal(await trees(), 3, 'the last two, and the one that runs')
  t.match(await answers(a.peer, 'zoo/echo'), { json: { tag: '1' } })
  const [last] = a.host.versions('zoo')
  const order = a.host.run('zoo/echo', { hash: manifestHash(last ?? { text: '', signature: '' }) })
  await settled([a], 'zoo/echo', order, version(4))
  await writeFiles(source, { 'echo.js': echo('5') })
  const fifth = await deployed(a.host, source, 'zoo', 5, keys.privateKey)
  t.equal(await trees(), 3, 'the last two, and the one for a rollback')
  await settled([a], 'zoo/echo', a.host.run('zoo/echo', { hash: fifth }), version(5))
  await deployed(a.host, source, 'zoo', 6, keys.privateKey)
  t.equal(await trees(), 2)
  t.equal((await readdir(join(a.folder, 'data/archives'))).length, 2)
})

t.test("publishes an app's state changes as diagnostics, and counts its failures in the metrics", async (t) => {
  const a = await hosted(t)
  const told: string[] = []
  t.teardown(
    subscribe('telepathine:app:state', ({ self, app, state }) => {
      if (self === a.peer.name && app === 'zoo/mortal') told.push(state)
    }),
  )
  const mortal = `process.on('message', task => task === 'die' ? process.exit(3) : process.send(task))`
  await writeFiles(a.folder, { 'apps/zoo/mortal.js': mortal })
  const order = a.host.run('zoo/mortal')
  await settled([a], 'zoo/mortal', order, ({ state }) => state === 'running')
  await ask(a.peer, '/apps/zoo/mortal', { method: 'POST', json: 'die' })
  await until(() => told.filter((state) => state === 'running').length === 2)
  t.strictSame(told.slice(told.indexOf('starting')), ['starting', 'running', 'waiting', 'starting', 'running'])
  const { text } = await ask(a.peer, '/metrics')
  t.match(text, /^telepathine_apps\{state="running"\} 1$/m)
  t.match(text, /^telepathine_app_failures_total\{app="zoo\/mortal"\} 1$/m)
  await a.host.stop()
  t.notMatch((await ask(a.peer, '/metrics')).text, 'telepathine_apps')
})

t.test("calls skip a peer whose app isn't listening yet, or wait for it if they target that peer", async (t) => {
  const program = `let running = 0
    setInterval(() => {}, 1000)
    process.on('SIGUSR2', () => process.on('message', () => {
      const beside = running++
      setTimeout(() => (running--, process.send({ pid: process.pid, beside })), 20)
    }))
    console.log(process.pid)`
  const files = { 'apps/zoo/w.cjs': program, 'apps/zoo/package.json': '{ "telepathine": { "concurrency": 1 } }' }
  const a = await hosted(t)
  const b = await hosted(t, {}, [a.peer.name])
  const work = new Dispatcher(a.peer)
  const pids: number[] = []
  a.host.on('output', (_, line) => pids.push(Number(line)))
  for (const { folder } of [a, b]) await writeFiles(folder, files)
  await settled([a, b], 'zoo/w', a.host.run('zoo/w'), ({ state }) => state === 'running')
  const [pid = 0] = pids
  t.strictSame(work.workers('apps/zoo/w'), [])
  const early = Array.from({ length: 3 }, () => work.request('apps/zoo/w', 0, { target: a.peer.name }))
  process.kill(pid, 'SIGUSR2')
  await work.waitFor('apps/zoo/w')
  const later = Array.from({ length: 8 }, () => work.request('apps/zoo/w', 0))
  t.strictSame(
    await Promise.all([...early, ...later]),
    Array.from({ length: 11 }, () => ({ pid, beside: 0 })),
  )
})
