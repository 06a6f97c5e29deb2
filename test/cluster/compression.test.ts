import { spy, stub } from 'sinon'
import t, { type Test } from 'tap'
import { StallDetector } from '../../lib/common/time/stall-detector.js'
import { kindName } from '../../lib/gossip/wire/message.js'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import { Dispatcher } from '../../lib/work/index.js'
import { certificatesOf } from '../fixtures/tls.js'
import { until } from '../fixtures/until.js'
import { savedBytes } from '../http/fixtures/saved-bytes.js'
import { logText } from '../net/fixtures/compressible.js'

const values = Array.from({ length: 100 }, (_, i) => logText(3_000, i * 100))
const valueBytes = values.join('').length
const nothing = { sent: 0, received: 0 }
const withKey = { compress: true, network: 'the key of this test' }
const withCertificates = { compress: true, tls: certificatesOf('one') }

function create(t: Test, seeds: string[], options: TelepathineOptions): Telepathine {
  const peer = new Telepathine(0, seeds, { http: true, ...options })
  peer.on('peer:rejected', ({ reason }) => t.fail(reason))
  t.teardown(() => peer.stop())
  return peer
}

/**
 * Starts a peer that holds a shared map, then a second peer with its own keys that joins the first. Resolves when each
 * has the other's data.
 */
async function sync(t: Test, sourceOptions: TelepathineOptions, joinerOptions: TelepathineOptions) {
  const source = await create(t, [], sourceOptions).start().joined()
  const joiner = create(t, [source.name], joinerOptions)
  for (const [i, value] of values.entries()) {
    source.map('logs').set(`${i}`, value)
    joiner.set(`${i}`, value)
  }
  await joiner.start().joined()
  await until(() => values.every((value, i) => joiner.map('logs').get(`${i}`) === value))
  await until(() => values.every((value, i) => source.getRemote(joiner.name, `${i}`) === value))
  return [source, joiner] as const
}

for (const [name, sourceOptions, joinerOptions] of [
  ['the joining peer enables compression', {}, { compress: true }],
  ['the donor enables compression', { compress: true }, {}],
  ['peers use a network key', withKey, withKey],
  ['peers use certificates', withCertificates, withCertificates],
] as const) {
  t.test(`the initial sync is compressed in both directions if ${name}`, async (t) => {
    for (const peer of await sync(t, sourceOptions, joinerOptions)) {
      const { sent, received } = await savedBytes(peer)
      t.ok(Math.min(sent, received) > valueBytes / 2, `saved ${sent} sent and ${received} received bytes`)
    }
  })
}

for (const [name, sourceOptions, joinerOptions] of [
  ['by default', {}, {}],
  ['with the wan preset', { preset: 'wan' }, { preset: 'wan' }],
  ['if the donor disables compression', { compress: false }, { compress: true }],
  ['if the joining peer disables compression', { compress: true }, { compress: false }],
] as const) {
  t.test(`nothing is compressed ${name}`, async (t) => {
    for (const peer of await sync(t, sourceOptions, joinerOptions)) t.strictSame(await savedBytes(peer), nothing)
  })
}

t.test('compression does not make a joining peer apply map entries in larger batches', async (t) => {
  // Disable stall recovery. A busy machine can cause a stall, after which a peer reads all waiting input in one batch.
  const recovery = stub(StallDetector.prototype, 'recovery').returns(undefined)
  t.teardown(() => recovery.restore())
  const source = await create(t, [], {}).start().joined()
  for (let i = 0; i < 3_000; i++) source.map('logs').set(`${i}`, 'x'.repeat(1_000))
  const map = create(t, [source.name], { compress: true }).start().map('logs')
  let [heard, maxBatch] = [0, 0]
  map.on('change', () => (maxBatch = Math.max(maxBatch, map.size - heard++)))
  await until(() => heard === 3_000)
  t.ok(maxBatch <= 66, `${maxBatch} entries of 1,000 bytes are within one read of 64 KiB`)
})

t.test('broadcasts and calls stay uncompressed', async (t) => {
  const [a, b] = await sync(t, { compress: true, udp: false }, { compress: true, udp: false })
  new Dispatcher(b).serve('echo', (text) => text)
  const caller = new Dispatcher(a)
  await caller.waitFor('echo')
  // Spy on the transport, because anti-entropy can deliver the same write compressed, so the metrics can't show how the
  // broadcast was sent.
  const sendFrame = spy(SocketTransport.prototype, 'sendFrame')
  t.teardown(() => sendFrame.restore())
  const text = logText(30_000)
  const allowances = (isOfKind: (head: Uint8Array) => boolean): boolean[] =>
    sendFrame.args.filter(([, parts]) => isOfKind(parts[0]!)).map(([, , mayCompress = false]) => mayCompress)

  t.equal(await caller.request('echo', text), text)
  t.strictSame(new Set(allowances((head) => head[0] === 0x77)), new Set([false]))
  a.set('text', text)
  const isBroadcast = (head: Uint8Array): boolean => kindName(head) === 'news'
  await until(() => allowances(isBroadcast).length > 0)
  t.strictSame(new Set(allowances(isBroadcast)), new Set([false]))
})
