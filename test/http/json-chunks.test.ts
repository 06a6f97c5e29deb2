import { once } from 'node:events'
import { createServer, get, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setImmediate as turn } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import fc from 'fast-check'
import t, { type Test } from 'tap'
import { Exchange } from '../../lib/http/exchange.js'
import { toJSON } from '../../lib/http/json.js'
import { arrayChunks, arrayRecordChunks, objectChunks, type JSONChunks } from '../../lib/http/json-chunks.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { assertProperty } from '../fixtures/holds.js'
import { until } from '../fixtures/until.js'
import { ask, served } from './fixtures/ask.js'

/** Starts a server that responds to each request with the given JSON fragments. */
async function answering(t: Test, pieces: () => JSONChunks) {
  const answers: { exchange: Exchange; ended: Promise<void> }[] = []
  const server = createServer((request, response) => {
    const exchange = new Exchange(request, response, { path: new Map(), values: new Map() }, 0)
    answers.push({ exchange, ended: exchange.streamJSON(pieces()) })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  return { port: (server.address() as AddressInfo).port, answers }
}

t.test('the concatenated chunks parse like the output of toJSON()', async () => {
  const odd = fc.constantFrom('0', '-0', '01', '1.0', '4294967294', '4294967295', '__proto__', 'toJSON', '\ud800')
  const name = fc.oneof(odd, fc.string(), fc.nat().map(String))
  const item = fc.anything({ withBigInt: true, withMap: true, withTypedArray: true, withDate: true, maxDepth: 1 })
  const list = fc.array(
    item.filter((each) => each !== undefined),
    { minLength: 1, maxLength: 3 },
  )
  assertProperty(
    fc.property(fc.string(), fc.array(fc.tuple(name, list)), (title, pairs) => {
      const lists = new Map(pairs)
      const pieces = arrayRecordChunks([...lists.keys(), 'a name that has left'], (each) => lists.get(each) ?? [])
      const whole = toJSON({ title, names: Object.fromEntries(lists) })
      return isDeepStrictEqual(JSON.parse([...objectChunks({ title }, 'names', pieces)].join('')), JSON.parse(whole))
    }),
  )
})

t.test('streaming a large list yields to the event loop, even while items are being skipped', async (t) => {
  const perTurn: number[] = []
  let count = 0
  function* items(): Iterable<string | undefined> {
    for (let i = 0; i < 50_000; i++) {
      if (count++ === 0) setImmediate(() => (perTurn.push(count), (count = 0)))
      yield i % 30_000 === 0 ? 'x' : undefined
    }
  }
  const server = await answering(t, () => arrayChunks(items()))
  t.equal((await ask(server, '/')).text, '["x","x"]\n')
  t.ok(perTurn.length >= 6 && Math.max(...perTurn) <= 8_192, perTurn.join())
})

t.test('a large response respects backpressure, and stops when the client disconnects', async (t) => {
  let count = 0
  let isClosed = false
  function* endless(): JSONChunks {
    try {
      for (; ; count++) yield 'x'.repeat(100_000)
    } finally {
      isClosed = true
    }
  }
  const { port, answers } = await answering(t, endless)
  const [answer] = (await once(get({ host: '127.0.0.1', port, agent: false }), 'response')) as [IncomingMessage]
  const { exchange, ended } = answers[0] as (typeof answers)[number]
  await until(async () => {
    const before = count
    for (let i = 0; i < 5; i++) await turn()
    return count === before
  })
  t.ok(exchange.response.writableLength < 200_000)
  answer.destroy()
  await ended
  t.ok(isClosed)
  t.match(await ask({ port }, '/', { method: 'HEAD' }), { status: 200, text: '' }, 'HEAD reads only the first slice')
})

t.test('routes stream large lists with chunked encoding, and send small ones in one piece', async (t) => {
  const peer = await served(t)
  const names = Array.from({ length: 400 }, (_, i) => (i % 2 === 0 ? `${i}`.padEnd(400, 'é') : `${1_000 - i}`))
  const expected = () => ({
    '/state': { peer: peer.name, keys: peer.keys() },
    '/maps/m': { map: 'm', keys: [...peer.map('m').keys()] },
    '/presence/p': { list: 'p', names: Object.fromEntries(peer.presence('p').list()) },
  })
  for (const encoding of [undefined, 'chunked']) {
    for (const [path, value] of Object.entries(expected())) {
      const { text, headers } = await ask(peer, path)
      t.strictSame([JSON.parse(text), headers['transfer-encoding']], [JSON.parse(toJSON(value)), encoding], path)
    }
    for (const name of encoding === undefined ? names : []) {
      peer.set(name, 1)
      peer.map('m').set(name, 1)
      peer.presence('p').track(name, { name })
    }
  }
})

t.test('walkKeys() yields each remaining key once and terminates, even if keys change during iteration', async (t) => {
  const peer = await served(t)
  const keys = ['\0first', ...Array.from({ length: 20 }, (_, i) => `key ${i}`)]
  for (const key of keys) peer.set(key, 1)
  const walked: string[] = []
  for (const key of getPeerPort(peer).state.walkKeys(peer.name)) {
    if (key === undefined) continue
    walked.push(key)
    peer.delete(key)
    peer.delete('key 19')
    peer.set(key, 2)
    peer.set(`after ${key}`, 1)
  }
  t.strictSame(walked, keys.slice(0, -1))
})
