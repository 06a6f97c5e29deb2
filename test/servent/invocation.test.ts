import t from 'tap'
import { MethodError, type Peer, Servent } from '../../lib/servent/index.js'
import { serveInvocation } from '../../lib/servent/invocation.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Nodes } from './fixtures/nodes.js'

/** Creates two nodes, and returns them with the first node's `Peer` object for the second. */
async function pair(): Promise<{ nodes: Nodes; peer: Peer }> {
  const nodes = await Nodes.of(2)
  return { nodes, peer: nodes.servent(0).peers[nodes.servent(1).id] as Peer }
}

/** Returns a list and a callback that appends its arguments to the list. */
function collect(): [list: unknown[][], callback: (...values: unknown[]) => void] {
  const list: unknown[][] = []
  return [list, (...values) => void list.push(values)]
}

t.test('an exposed method receives its parameters and returns its result', async (t) => {
  const { nodes, peer } = await pair()
  nodes.servent(1).expose('test', function (max: number) {
    this.set('number', max).add('object', { test: true })
    t.equal(this.get('number'), max)
    t.equal(this.get('toString'), undefined)
    t.match(this, { method: 'test', params: [1_000], peer: { id: nodes.servent(0).id } })
    this.send()
  })
  const [answers, callback] = collect()
  const promise = peer.invoke('test', [1_000], callback)
  await nodes.sim.run(100)
  t.equal(await promise, undefined)
  t.match(answers, [[null, { number: 1_000, object: { test: true } }, /^[0-9A-F]{24}$/]])
  const other = peer.invoke('test', [1_000])
  await nodes.sim.run(100)
  t.strictSame(await other, { number: 1_000, object: { test: true } })
})

t.test('invoke() fails with an error code if the method fails or is unknown, or the call is invalid', async (t) => {
  const { nodes, peer } = await pair()
  nodes.servent(1).expose('fails', {
    plainly: function () {
      this.error('no')
    },
    coded: function () {
      this.error('no', 4_565_455)
    },
    throws: function () {
      throw Object.assign(new Error('thrown'), { code: 'E_MINE' })
    },
    rejects: async function () {
      throw new Error('rejected')
    },
    unsent: function () {
      this.send('key', () => 1)
    },
  })
  const expected: [method: string, params: unknown, code: unknown, message: string | RegExp][] = [
    ['fails.plainly', [], 1_000, 'no'],
    ['fails.coded', [1], 4_565_455, 'no'],
    ['fails.throws', [], 'E_MINE', 'thrown'],
    ['fails.rejects', [], 32603, 'rejected'],
    ['fails.unsent', [], 'ERR_VALUE', /function/],
    ['fails', [], 32601, 'Method not found.'],
    ['toString', [], 32601, 'Method not found.'],
    ['__proto__', [], 32601, 'Method not found.'],
  ]
  for (const [method, params, code, message] of expected) {
    const [answers, callback] = collect()
    void peer.invoke(method, params as unknown[], callback)
    await nodes.sim.run(50)
    t.match(answers, [[{ name: 'MethodError', code, message, method, params }, undefined, String]], method)
    t.type(answers[0]?.[0], MethodError)
  }
  const rejected = t.rejects(peer.invoke('none'), { code: 32601 })
  await nodes.sim.run(50)
  await rejected
})

t.test('a method that responds twice causes an error, and only its first response is sent', async (t) => {
  const { nodes, peer } = await pair()
  const errors: string[] = []
  nodes.servent(1).on('error', ({ message }) => errors.push(message))
  nodes.servent(1).expose('twice', function () {
    this.error('You have an error!', 7)
    this.send()
  })
  const [answers, callback] = collect()
  void peer.invoke('twice', [], callback)
  await nodes.sim.run(100)
  t.match(answers, [[{ code: 7 }]])
  t.strictSame(errors, ['should not sent twice.'])
})

t.test('the built-in list method returns all methods exposed to the caller, including nested ones', async (t) => {
  const { nodes, peer } = await pair()
  const method = (): void => undefined
  const constants = { signals: { kill: method } }
  const table: Record<string, unknown> = { cpus: method, constants, version: 1, no: null }
  table['itself'] = table
  nodes.servent(1).expose('os', table).expose('test', method)
  nodes.servent(1).peers[nodes.servent(0).id]?.expose('secret', method)
  const list = peer.invoke('list')
  await nodes.sim.run(100)
  const names = ['list', 'os.constants.signals.kill', 'os.cpus', 'secret', 'test']
  const { Array: all, ...rest } = await list
  t.strictSame((all as string[]).toSorted(), names)
  t.strictSame(rest, Object.fromEntries(names.map((name) => [name, 'function'])))
  const others = nodes.servent(1).peers[nodes.servent(0).id]?.invoke('secret')
  const refused = t.rejects(others as Promise<unknown>, { code: 32601 })
  await nodes.sim.run(100)
  await refused
})

t.test('broadcastInvoke() returns the number of peers, and calls back once for each', async (t) => {
  const nodes = await Nodes.of(4)
  for (const [index, servent] of nodes.servents.entries()) {
    servent.expose('who', function () {
      this.end('index', index)
    })
  }
  const [answers, callback] = collect()
  t.equal(nodes.servent(0).broadcastInvoke('who', [], callback), 3)
  await nodes.sim.run(100)
  t.strictSame(answers.map(([, result]) => (result as { index: number }).index).sort(), [1, 2, 3])
  t.equal(nodes.servent(0).broadcastInvoke('none'), 3)
  await nodes.sim.run(100)
})

t.test('an exposed method can invoke methods on all peers', async (t) => {
  const nodes = await Nodes.of(3)
  const [answers, callback] = collect()
  for (const servent of nodes.servents) {
    servent.expose('leaf', function () {
      this.send('leaf', servent.id)
    })
    servent.expose('root', function () {
      this.broadcast('leaf', [], callback).send()
    })
  }
  void nodes.servent(0).peers[nodes.servent(1).id]?.invoke('root')
  await nodes.sim.run(100)
  const ids = [nodes.servent(0).id, nodes.servent(2).id].sort()
  t.strictSame(answers.map(([, result]) => (result as { leaf: string }).leaf).sort(), ids)
})

t.test('an invocation fails instead of hanging if the peer dies or never responds', async (t) => {
  const { nodes, peer } = await pair()
  nodes.servent(1).expose('never', () => undefined)
  const [answers, callback] = collect()
  void peer.invoke('never', [], callback)
  await nodes.sim.run(29_000)
  t.strictSame(answers, [])
  await nodes.sim.run(2_000)
  t.match(answers, [[{ code: 'ERR_TIMEOUT' }]])
  void peer.invoke('never', [], callback)
  await nodes.sim.run(100)
  nodes.sim.crash(1)
  await nodes.sim.run(5_000)
  t.match(answers.at(1), [{ code: 'ERR_PEER_LOST' }])
  await t.rejects(peer.invoke('never'), { code: 'ERR_PEER_LOST' })
  await nodes.servent(0).close()
  await t.rejects(peer.invoke('never'), { code: 'ERR_STOPPED' })
})

t.test('an invoke() callback that throws is called only once, and the servent emits the error', async (t) => {
  const { nodes, peer } = await pair()
  const errors: string[] = []
  nodes.servent(0).on('error', ({ message }) => errors.push(message))
  let calls = 0
  void peer.invoke('list', [], () => {
    calls++
    throw new Error('in a callback')
  })
  await nodes.sim.run(100)
  t.equal(calls, 1)
  t.strictSame(errors, ['in a callback'])
})

t.test('methods and result keys can have the names of Object.prototype properties', async (t) => {
  const { nodes, peer } = await pair()
  for (const name of ['toString', 'constructor', 'hasOwnProperty']) {
    nodes.servent(1).expose(name, function () {
      this.send(name, 1)
    })
    const result = peer.invoke(name)
    await nodes.sim.run(50)
    t.strictSame(Object.entries(await result), [[name, 1]], name)
  }
})

t.test('expose() rejects an invalid name or value', async (t) => {
  const servent = new Servent()
  t.throws(() => servent.expose('', () => 1), { code: 'ERR_KEY' })
  t.throws(() => servent.expose('a', 1 as never), { code: 'ERR_OPTION' })
  t.throws(() => servent.expose('a', null as never), { code: 'ERR_OPTION' })
})

t.test("malformed requests don't hang or disrupt the servent that receives them", async (t) => {
  const { nodes } = await pair()
  const work = new Dispatcher(nodes.telepathine(0))
  for (const servent of nodes.servents) servent.on('error', (error) => t.fail(error.message))
  nodes.servent(1).createWorker('echo', (callback) => callback(null, 1))
  const id = nodes.servent(0).id
  const messages = [
    undefined,
    null,
    7,
    'work',
    [],
    {},
    ['none'],
    ['work'],
    ['work', 7, []],
    ['work', 'echo', 'no list'],
    ['invoke'],
    ['invoke', 1, 2, 3],
    ['events'],
    ['events', id, 7],
    ['events', id, ['text']],
    ['events', id, [Buffer.from([0xc1])]],
    ['events', id, [Buffer.from([0x92, 0xa5, ...Buffer.from('error'), 0x90])]],
  ]
  const outcomes: string[] = []
  for (const message of messages) {
    work.request('servent', message, { target: nodes.name(1) }).then(
      (value) => outcomes.push(JSON.stringify(value)),
      ({ code }: { code: string }) => outcomes.push(code),
    )
  }
  const heard: string[] = []
  nodes.servent(1).on('x', () => heard.push('x'))
  await nodes.sim.run(10_000)
  t.equal(outcomes.length, messages.length)
  t.strictSame(nodes.counts(), [1, 1])
  nodes.servent(0).broadcast('x')
  await nodes.sim.run(100)
  t.strictSame(heard, ['x'])
})

t.test("a peer isn't treated as a servent if it publishes an invalid ID or doesn't serve requests", async (t) => {
  const { nodes } = await pair()
  const stranger = nodes.sim.add()
  await nodes.sim.run(1_000)
  for (const id of ['__proto__', 7, { id: 1 }, 'f'.repeat(24), 'F'.repeat(24)]) {
    stranger.set('servent:id', id)
    await nodes.sim.run(100)
    t.strictSame(nodes.counts(), [1, 1])
  }
})

t.test('a malformed invocation from the network gets a JSON-RPC error', async (t) => {
  const deps = { methods: [], peer: undefined, broadcast: () => 0, onError: () => undefined }
  await t.rejects(serveInvocation(['id', 7, []], deps), { code: 32600, message: 'Invalid Request' })
  await t.rejects(serveInvocation(['id', 'list', { no: 'list' }], deps), { code: 32602, message: 'Invalid params.' })
})

t.test('rejects invalid arguments before invoking or exposing a method, and accepts null', async (t) => {
  const { nodes, peer } = await pair()
  const servent = nodes.servent(0)
  const cases: [args: unknown[], code: string][] = [
    [[7], 'ERR_KEY'],
    [['list', () => undefined], 'ERR_OPTION'],
    [['list', 'text'], 'ERR_OPTION'],
    [['list', [], { timeout: 5 }], 'ERR_OPTION'],
  ]
  for (const [args, code] of cases) {
    t.throws(() => Reflect.apply(peer.invoke, peer, args), { code })
    t.throws(() => Reflect.apply(servent.broadcastInvoke, servent, args), { code })
  }
  for (const table of [Promise.resolve({}), new Map(), { version: 1 }])
    t.throws(() => servent.expose('none', table as never), { code: 'ERR_OPTION', message: /functions as own prop/ })
  nodes.servent(1).expose('object', function () {
    this.send({ total: 1 } as never)
  })
  const rejected = t.rejects(peer.invoke('object', null as never, null as never), { code: 'ERR_KEY' })
  await Promise.all([rejected, nodes.sim.run(50)])
})
