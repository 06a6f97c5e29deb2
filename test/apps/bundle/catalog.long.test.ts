/** Tests deploying apps to hosts that fail, restart or join late. */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { AppHost, type AppHostOptions, type Standing } from '../../../lib/apps/index.js'
import { rankPeers } from '../../../lib/apps/rollout/app-state.js'
import { Telepathine } from '../../../lib/index.js'
import { parseAddress } from '../../../lib/net/address/address.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { previousRelease, buildCurrentPackage, releasedPackage } from '../../fixtures/release.js'
import { childEnv } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { deployed, hosted, type Hosted, settled, writeFiles } from '../fixtures/hosts.js'
import { deployKeys } from '../fixtures/keys.js'

t.jobs = 4
t.setTimeout(fileTimeoutMs)

const app = 'zoo/w'
const keys = deployKeys()
const trusting = { deployKeys: [keys.publicKey] }
const main = join(await buildCurrentPackage(t), 'dist/lib/cli/main.js')
const lib = join(await releasedPackage(), 'dist/lib')
const current = { Telepathine, AppHost, Dispatcher }
const old = {
  ...(await import(join(lib, 'index.js'))),
  ...(await import(join(lib, 'apps/index.js'))),
  ...(await import(join(lib, 'work/index.js'))),
} as typeof current
const good = (tag: string): string => `process.on('message', () => process.send('${tag}'))`
const broken = (tag: string): string => `throw new Error('${tag}')`
const isRunning = ({ state }: Standing): boolean => state === 'running'
const isFailed = ({ state }: Standing): boolean => state === 'failed'

/** Deploys `program` with `start --sign`, and resolves to the command's stdout and stderr. */
async function deploy(t: Test, { peer }: Hosted, program: string, ...more: string[]): Promise<string> {
  const cwd = await tempFolder(t)
  await writeFiles(cwd, { key: keys.privateKey, 'apps/zoo/w.js': program })
  const args = [main, 'start', peer.name, `apps/${app}`, '--sign', 'key', '--no-trial', '--timeout', '20', ...more]
  const options = { cwd, env: childEnv() }
  return new Promise((done) => execFile(process.execPath, args, options, (_, out, err) => done(out + err)))
}

/** Deploys `program` through the API and starts it. Resolves to the ID of the start command. */
async function order(t: Test, { host }: Hosted, version: number, program: string, name = app): Promise<string> {
  const source = await tempFolder(t)
  await writeFiles(source, { 'w.js': program, 'other.js': program })
  return host.run(name, { hash: await deployed(host, source, 'zoo', version, keys.privateKey) })
}

/** Waits until this peer serves the app, then calls the app on this peer and returns the response. */
async function answerOf({ peer }: Hosted, name = app): Promise<unknown> {
  await using work = new Dispatcher(peer)
  await until(() => work.workers(`apps/${name}`).some((worker) => worker.peer === peer.name))
  return await work.request(`apps/${name}`, 0, { target: peer.name })
}

async function end({ host, peer }: Hosted): Promise<void> {
  await host.stop()
  await peer.stop()
}

/** Starts a new host that reuses the directories of a stopped one. */
function successor(t: Test, { folder }: Hosted, seeds: string[] = []): Promise<Hosted> {
  return hosted(t, { ...trusting, apps: join(folder, 'apps'), data: join(folder, 'data') }, seeds)
}

async function joining(t: Test, seed: Hosted, options: AppHostOptions = trusting): Promise<Hosted> {
  const made = await hosted(t, options, [seed.peer.name])
  await until(() => seed.peer.livePeers().includes(made.peer.name))
  await made.peer.joined()
  return made
}

t.test('after failed deploys, joining and restarted peers run the last working version', async (t) => {
  const a = await hosted(t, trusting)
  await settled([a], app, await order(t, a, 1, good('1')), isRunning)
  for (const version of [2, 3, 4]) await settled([a], app, await order(t, a, version, broken('no')), isFailed)
  const b = await joining(t, a)
  t.equal(await answerOf(b), '1')
  t.match(b.host.app(app)?.peers[b.peer.name], { state: 'failed', version: 1, error: /no/ })
  await Promise.all([end(a), end(b)])
  t.equal(await answerOf(await successor(t, b)), '1')
})

t.test('falls back to the local app after a failed deploy and a restart', async (t) => {
  const a = await hosted(t, trusting)
  await writeFiles(a.folder, { 'apps/zoo/w.js': good('own') })
  await settled([a], app, a.host.run(app), isRunning)
  await settled([a], app, await order(t, a, 1, broken('no')), isFailed)
  await end(a)
  t.equal(await answerOf(await successor(t, a)), 'own')
})

t.test('a worker keeps its version when a newer version is deployed for another worker of the same app', async (t) => {
  const a = await hosted(t, trusting)
  await settled([a], app, await order(t, a, 1, good('1')), isRunning)
  await settled([a], 'zoo/other', await order(t, a, 2, good('2'), 'zoo/other'), isRunning)
  await end(a)
  const again = await successor(t, a)
  t.strictSame([await answerOf(again), await answerOf(again, 'zoo/other')], ['1', '2'])
  t.match(again.host.app(app)?.peers[again.peer.name], { state: 'running' })
})

t.test('a rollback skips failed versions, even when it is sent to a peer that just joined', async (t) => {
  const a = await hosted(t, trusting)
  await settled([a], app, await order(t, a, 1, good('1')), isRunning)
  await settled([a], app, await order(t, a, 2, broken('2')), isFailed)
  t.match(await deploy(t, a, broken('3')), /failed: .*Error: 3.*; keeping version 1\n/)
  await settled([a], app, a.host.halt(app), ({ state }) => state === 'stopped')
  const b = await joining(t, a)
  t.match(
    await deploy(t, b, '', '--rollback'),
    /rolling back to version 1, redeployed as version 4\n[^]*runs on 2 of 2 peers/,
  )
  t.strictSame([await answerOf(a), await answerOf(b)], ['1', '1'])
})

t.test('a deploy via a new peer gets the next version number, even if the last version never ran', async (t) => {
  const a = await hosted(t, trusting)
  const source = await tempFolder(t)
  await writeFiles(source, { 'w.js': good('old') })
  await deployed(a.host, source, 'zoo', 20_260_101, keys.privateKey)
  const madeUp = { run: false, order: '0'.repeat(16), at: 1, hash: '0'.repeat(64), version: 2 ** 52 }
  a.peer.set('apps:want:zoo/other', madeUp)
  const b = await hosted(t, trusting, [a.peer.name])
  t.match(await deploy(t, b, good('new')), /as version 20260102\n[^]*runs on 2 of 2 peers/)
})

t.test('an app with --peers 1 fails over to a third peer if its host and the upload target stop', async (t) => {
  const a = await hosted(t, trusting)
  const all = [a, await joining(t, a), await joining(t, a)]
  const ranked = rankPeers(
    app,
    all.map(({ peer }) => peer.name),
  )
  const [chosen = a, receiver = a, spare = a] = ranked.map((name) => all.find(({ peer }) => peer.name === name))
  await Promise.all(all.map(({ peer }) => new Dispatcher(peer).waitFor('telepathine.apps', { count: 3 })))
  t.match(await deploy(t, receiver, good('1'), '--peers', '1'), `${chosen.peer.name}  running version 1`)
  await until(() => spare.host.versions('zoo').length === 1)
  await Promise.all([end(chosen), end(receiver)])
  t.equal(await answerOf(spare), '1')
})

t.test('if no live peer has the requested version, a joining host runs the previous version', async (t) => {
  const a = await hosted(t, trusting)
  await settled([a], app, await order(t, a, 1, good('1')), isRunning)
  const b = await hosted(t, trusting, [a.peer.name])
  const lost = { run: true, order: 'f'.repeat(16), at: Date.now() + 1_000, hash: 'f'.repeat(64), version: 2 }
  b.peer.set(`apps:want:${app}`, lost)
  await until(() => a.host.app(app)?.want.order === lost.order)
  await b.host.stop()
  const c = await joining(t, a)
  t.equal(await answerOf(c), '1')
  t.match(c.host.app(app)?.peers[c.peer.name], { state: 'failed', error: /no live peer has this version/ })
})

t.test('calling run() before the peer has joined keeps the deployed version', async (t) => {
  const a = await hosted(t, trusting)
  await settled([a], app, await order(t, a, 1, good('1')), isRunning)
  const folder = await tempFolder(t)
  const peer = new Telepathine(0, [a.peer.name])
  const host = await new AppHost(peer, { ...trusting, data: folder }).start()
  const b = { peer, host, folder }
  t.teardown(() => end(b))
  const given = host.run(app)
  peer.start()
  await until(() => a.host.app(app)?.want.order === given)
  t.equal(a.host.app(app)?.want.version, 1)
  t.equal(await answerOf(b), '1')
})

t.test('starting an app again picks up its changed files', async (t) => {
  const a = await hosted(t)
  const program = `const tag = require('./lib/tag.js'); process.on('message', () => process.send(tag))`
  await writeFiles(a.folder, { 'apps/zoo/w.js': program })
  for (const tag of ['old', 'new']) {
    await writeFiles(a.folder, { 'apps/zoo/lib/tag.js': `module.exports = '${tag}'` })
    await settled([a], app, a.host.run(app), isRunning)
    t.equal(await answerOf(a), tag)
  }
  await writeFiles(a.folder, { 'apps/zoo/lib/tag.js': 'nonsense(' })
  await settled([a], app, a.host.run(app), isFailed)
  t.equal(await answerOf(a), 'new')
})

t.test("an app's status omits a stopped host, even though that host's peer is still running", async (t) => {
  const a = await hosted(t)
  const b = await joining(t, a, {})
  for (const { folder } of [a, b]) await writeFiles(folder, { 'apps/zoo/w.js': good('own') })
  a.host.run(app)
  await until(() => a.host.app(app)?.peers[b.peer.name]?.state === 'running')
  await b.host.stop()
  await t.resolves(until(() => a.host.app(app)?.peers[b.peer.name] === undefined))
})

t.test("a host retries publishing an app's desired state and status after peer.set() throws", async (t) => {
  const a = await hosted(t)
  const b = await joining(t, a, {})
  await writeFiles(a.folder, { 'apps/zoo/w.js': good('own') })
  a.peer.set = () => {
    throw Object.assign(new Error('too much waits'), { code: 'ERR_OVERLOAD' })
  }
  const given = a.host.run(app)
  await settled([a], app, given, isRunning)
  Reflect.deleteProperty(a.peer, 'set')
  await until(() => b.host.app(app)?.peers[a.peer.name]?.state === 'running')
  t.equal(b.host.app(app)?.want.order, given)
})

t.test(
  `hosts of release ${previousRelease.version} exchange deploys with current hosts in both directions`,
  async (t) => {
    const a = await hosted(t, trusting)
    const folder = await tempFolder(t)
    const peer = await new old.Telepathine(0, [a.peer.name]).start().ready()
    const b = { peer, folder, host: await new old.AppHost(peer, { ...trusting, data: folder }).start() }
    t.teardown(() => end(b))
    await new Dispatcher(a.peer).waitFor('telepathine.apps', { count: 2 })
    await settled([a, b], app, await order(t, b, 1, good('1')), isRunning)
    await settled([a, b], app, await order(t, b, 2, broken('2')), isFailed)
    const c = await joining(t, a)
    t.equal(await answerOf(c), '1', 'a joining peer falls back')
    await end(c)
    await until(() => [a, b].every(({ host }) => host.app(app)?.chosen.length === 2))
    const source = await tempFolder(t)
    await writeFiles(source, Object.fromEntries(Array.from({ length: 40 }, (_, n) => [`w${n}.js`, good('3')])))
    for (const [number, receiver, chosen] of [
      [3, a, b],
      [4, b, a],
    ] as const) {
      const names = Array.from({ length: 40 }, (_, n) => `zoo/w${n}`)
      const name = names.find((each) => rankPeers(each, [a.peer.name, peer.name])[0] === chosen.peer.name) ?? ''
      const hash = await deployed(receiver.host, source, 'zoo', number, keys.privateKey)
      await t.resolves(settled([chosen], name, receiver.host.run(name, { hash, peers: 1 }), isRunning))
    }
  },
)

t.test(
  `hosts are upgraded from ${previousRelease.version} and rolled back without losing a call or a version`,
  async (t) => {
    const caller = await new old.Telepathine(0).start().ready()
    t.teardown(() => caller.stop())
    const work = new old.Dispatcher(caller)
    const start = async (library: typeof current, folder: string, port = 0) => {
      const peer = new library.Telepathine(port, [caller.name])
      const host = await new library.AppHost(peer, { ...trusting, data: folder }).start()
      t.teardown(() => end({ peer, host, folder }))
      // The peer hasn't started yet, so these versions can only come from the disk.
      const stored = host.versions('zoo')
      await peer.start().joined()
      return { peer, host, folder, stored }
    }
    const hosts = await Promise.all([0, 1, 2].map(async () => start(old, await tempFolder(t))))
    let version = 0
    const deployFrom = async (receiver: Hosted): Promise<void> => {
      await until(() => hosts.every(({ peer }) => peer.livePeers().length === hosts.length))
      const program = `process.on('message', (n) => setTimeout(process.send.forTask(), 20, [n, ${version + 1}]))`
      await settled(hosts, app, await order(t, receiver, ++version, program), isRunning)
    }
    await deployFrom(hosts[0]!)
    await work.waitFor(`apps/${app}`, { count: hosts.length })

    const failures: unknown[] = []
    const traffic = { isOn: true, sent: 0 }
    t.teardown(() => void (traffic.isOn = false))
    const callers = Array.from({ length: 4 }, async () => {
      while (traffic.isOn && failures.length === 0) {
        const n = traffic.sent++
        const response = await work.request(`apps/${app}`, n).catch((error: unknown) => error)
        if (!Array.isArray(response) || response[0] !== n) failures.push(response)
      }
    })
    for (const library of [current, old]) {
      for (const [i, before] of hosts.entries()) {
        const [stored, { port }, sent] = [before.host.versions('zoo'), parseAddress(before.peer.name), traffic.sent]
        await end(before)
        const after = (hosts[i] = await start(library, before.folder, port))
        t.strictSame(after.stored, stored, 'the stored versions are intact')
        await until(() => after.host.app(app)?.peers[after.peer.name]?.state === 'running')
        await work.waitFor(`apps/${app}`, { count: hosts.length })
        t.strictSame(await work.request(`apps/${app}`, -1, { target: after.peer.name }), [-1, version])
        t.ok(traffic.sent > sent, 'calls were made during the replacement')
        // Deploy while the cluster is mixed, so that each release has to open a version that the other one stored.
        if (i === 1) await deployFrom(after)
      }
    }
    traffic.isOn = false
    await Promise.all(callers)
    t.strictSame(failures, [])
  },
)

for (const [name, folder] of Object.entries({ dist: 'dist', src: 'dist/src' })) {
  t.test(`the start command warns about the build directory ${folder}, and suggests --no-trial`, async (t) => {
    const [{ peer }, cwd] = [await hosted(t, trusting), await tempFolder(t)]
    await writeFiles(cwd, { key: keys.privateKey, [`${folder}/index.js`]: broken('no region') })
    const args = [main, 'start', peer.name, `${folder}/index.js`, '--sign', 'key']
    const stderr = await new Promise((done) =>
      execFile(process.execPath, args, { cwd, env: childEnv() }, (_, __, err) => done(err)),
    )
    t.match(stderr, new RegExp(`name ${name}/index comes from the build directory.*${folder}/<name>/index[.]js`))
    t.match(stderr, /no region.*without the environment.*--no-trial/)
  })
}
