import { once } from 'node:events'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { Mapper } from '../../../lib/nanite/index.js'
import { Servent } from '../../../lib/servent/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'
import { Relay } from '../../fixtures/relay.js'
import { Script, scriptFile, entryPointUrl } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'

const blockMs = 10_000
const serves = `new Dispatcher(peer).serve('block', block)`
// The child processes sleep most of the time, so several tests can run concurrently.
t.jobs = 5

/** Starts a local peer, and a child process that joins it and runs `code`. */
async function pair(t: Test, code: string, options: TelepathineOptions = {}, commit?: string) {
  const lib = commit && pathToFileURL(join(await releasedPackage(commit), 'dist/lib')).href
  const peer = await new Telepathine(0, [], options).start().ready()
  const program = `
    import { Telepathine } from '${lib === undefined ? entryPointUrl('telepathine') : `${lib}/index.js`}'
    import { Dispatcher } from '${lib === undefined ? entryPointUrl('telepathine/work') : `${lib}/work/index.js`}'
    const block = (ms) => (Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms), 'done')
    const peer = await new Telepathine(0, ['${peer.name}'], ${JSON.stringify(options)}).start().ready()
    ${code}`
  t.teardown(() => peer.stop())
  const script = new Script(t, await scriptFile(t, program))
  await until(() => peer.livePeers().length > 0)
  return { peer, script, work: new Dispatcher(peer) }
}

/** Starts a worker in a child process, and a local caller that reaches it through a proxy. */
async function behindProxy(t: Test, options: TelepathineOptions = {}) {
  const program = `
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { Dispatcher } from '${entryPointUrl('telepathine/work')}'
    const peer = await new Telepathine(0, [], ${JSON.stringify(options)}).start().ready()
    const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
    const work = new Dispatcher(peer)
    work.serve('block', ([ms, bytes]) => (console.log('began'), block(ms), Buffer.alloc(bytes)))
    work.serve('values', function* (ms) { console.log('began'); for (const i of [1, 2, 3]) yield (block(ms), i) })
    console.log(peer.name)`
  const script = new Script(t, await scriptFile(t, program))
  await script.prints((lines) => lines.length > 0)
  const [name = ''] = script.lines
  const proxy = await Relay.open(t)
  proxy.target = Number(name.split(':')[1])
  const peer = new Telepathine(0, [name], { ...options, addressMap: { [name]: `127.0.0.1:${proxy.port}` } })
  t.teardown(() => peer.stop())
  const work = new Dispatcher(await peer.start().ready())
  await work.waitFor('values')
  return { peer, script, proxy, work, began: () => script.prints((lines) => lines.length > 1) }
}

for (const [what, ms, bytes, options] of [
  ['a short stall', 1_000, 1, {}],
  ['a long stall', blockMs, 1, {}],
  ['large values with a network key', blockMs, 3_000_000, { network: 'a secret that only this test knows' }],
] as const) {
  t.test(`a request survives a connection reset by a proxy: ${what}`, async (t) => {
    const { script, proxy, work, began } = await behindProxy(t, options)
    const call = work.request<Buffer>('block', [ms, bytes, Buffer.alloc(bytes)])
    await began()
    proxy.reset()
    t.equal((await call).length, bytes)
    t.strictSame(script.lines.slice(1), ['began'])
  })
}

t.test('a stream from a blocking generator survives a connection reset by a proxy', async (t) => {
  const { proxy, work, began } = await behindProxy(t)
  const stream = work.stream('values', 1_500)
  await began()
  proxy.reset()
  const values: unknown[] = []
  for await (const value of stream) values.push(value)
  t.strictSame(values, [1, 2, 3])
})

t.test('a call to a killed worker fails before its timeout even if a proxy still accepts connections', async (t) => {
  const { script, work, began } = await behindProxy(t)
  const call = work.request('block', [60_000, 1], { timeout: 60_000 })
  await began()
  script.child.kill('SIGKILL')
  await t.rejects(call, { code: 'ERR_PEER_LOST', maybeExecuted: true })
  await t.rejects(work.request('block', [0, 1]), { code: 'ERR_NO_WORKER' })
})

t.test('a push resolves even if its handler immediately blocks the event loop', async (t) => {
  const { work } = await pair(t, serves)
  await work.waitFor('block')
  await t.resolves(work.push('block', 60_000))
})

t.test('a request survives a handler that blocks for longer than the connection timeouts', async (t) => {
  const { work } = await pair(t, serves, { udp: false })
  await work.waitFor('block')
  t.equal(await work.request('block', 35_000, { timeout: 0 }), 'done')
})

for (const { version, commit } of [{ version: 'the current code', commit: undefined }, previousRelease]) {
  t.test(`a worker running ${version} delivers its result after blocking its event loop`, async (t) => {
    const { work } = await pair(t, serves, {}, commit)
    await work.waitFor('block')
    t.equal(await work.request('block', blockMs), 'done')
    t.equal(await work.request('block', 0), 'done')
  })

  t.test(`a caller running ${version} receives its result after blocking its event loop`, async (t) => {
    const calls = `
      const work = new Dispatcher(peer)
      await work.waitFor('large')
      process.stdin.once('data', () => block(${blockMs}))
      console.log(await work.request('large').then(({ length }) => length, String))`
    const { peer, script, work } = await pair(t, calls, {}, commit)
    work.serve('large', async () => {
      script.child.stdin?.write('now')
      await until(() => peer.livePeers().length === 0)
      return Buffer.alloc(1_000_000)
    })
    await script.prints((lines) => lines.length > 0)
    t.strictSame(script.lines, ['1000000'])
  })
}

t.test('gather() receives the result of a worker whose event loop is blocked, with a network key set', async (t) => {
  const { work } = await pair(t, serves, { network: 'a secret that only this test knows' })
  await work.waitFor('block')
  t.strictSame([...(await work.gather('block', blockMs).result()).results.values()], ['done'])
})

t.test('an HTTP client gets the result of a blocked worker, directly or via another peer', async (t) => {
  const { peer, work } = await pair(t, serves, { http: true })
  await work.waitFor('block')
  for (const name of [peer.name, ...peer.livePeers()]) {
    const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: String(blockMs) }
    const response = await fetch(`http://${name}/jobs/block`, request)
    t.match([response.status, await response.text()], [200, 'done'])
  }
})

t.test('a Servent job receives the response from a node whose event loop is blocked', async (t) => {
  const code = `
    const { Servent } = await import('${entryPointUrl('telepathine/servent')}')
    const servent = new Servent({ peer })
    servent.createWorker('block', block)
    servent.listen()`
  const servent = new Servent({ peer: (await pair(t, code)).peer })
  const worker = servent.createWorker('block')
  await once(servent.listen(), 'peer')
  const answers: unknown[] = []
  for (const ms of [blockMs, 0])
    await once(
      worker
        .distribute()
        .setTTL(30_000)
        .on('data', (data) => answers.push(data))
        .run(ms),
      'end',
    )
  t.strictSame(answers, ['done', 'done'])
})

t.test('a Nanite mapper receives the result from an agent whose event loop is blocked', async (t) => {
  const code = `
    const { Actor, Agent } = await import('${entryPointUrl('telepathine/nanite')}')
    class Slow extends Actor { static expose = ['block']; block(ms) { return block(ms) } }
    new Agent(peer).register(new Slow())`
  const mapper = new Mapper((await pair(t, code)).peer)
  await until(() => mapper.agents().some(({ services }) => services.length > 0))
  for (const ms of [blockMs, 0]) {
    const results = await new Promise<object>((resolve) => t.ok(mapper.request('/slow/block', ms, resolve)))
    t.strictSame(Object.values(results), ['done'])
  }
})

t.test('a call fails with ERR_PEER_LOST if its worker is killed while its event loop is blocked', async (t) => {
  const { peer, script, work } = await pair(t, serves)
  await work.waitFor('block')
  const call = work.request('block', 60_000)
  await until(() => peer.livePeers().length === 0)
  script.child.kill('SIGKILL')
  await t.rejects(call, { code: 'ERR_PEER_LOST', maybeExecuted: true })
})
