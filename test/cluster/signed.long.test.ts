import { setImmediate as nextTurn } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { Writer } from '../../lib/gossip/wire/bytes.js'
import { Kind } from '../../lib/gossip/state/entry.js'
import { clusterTag, Message, writeHeader } from '../../lib/gossip/wire/message.js'
import { Sections } from '../../lib/gossip/wire/sections.js'
import type { Signer } from '../../lib/gossip/signing/signature-provider.js'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { storedKey } from '../../lib/peer/names.js'
import { Certificates } from '../../lib/net/auth/certificates.js'
import { CertificateSignatures } from '../../lib/net/auth/certificate-signatures.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import { stampBytes, HybridLogicalClock } from '../../lib/peer/hybrid-logical-clock.js'
import { encodeValue } from '../../lib/common/codec/values.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { certificatesOf, singleLoopbackOptions } from '../fixtures/tls.js'
import { until } from '../fixtures/until.js'
import { Home } from '../gossip/fixtures/members.js'
import { RecordingTransport } from '../net/fixtures/recording-transport.js'

t.setTimeout(fileTimeoutMs)

const cluster = 'telepathine'

async function peerOn(t: Test, seeds: string[], options: TelepathineOptions): Promise<Telepathine> {
  const peer = new Telepathine(0, seeds, { preset: 'local', ...singleLoopbackOptions, ...options })
  t.teardown(() => peer.stop())
  return peer.start().ready()
}

/** Presents the certificate of another peer, but signs with its own key. */
class Impostor extends CertificateSignatures {
  readonly #shown = new CertificateSignatures(new Certificates(certificatesOf('one'), '127.0.0.1')).signer()

  override signer(): Signer {
    return { ...super.signer(), certificate: this.#shown.certificate }
  }
}

/** Builds a message from `sender` that forges the fifth entry in the log of the peer `name`. */
function forged(sender: string, name: string, incarnation: number, certificates: Certificates | undefined): Uint8Array {
  const notary = certificates && new Impostor(certificates)
  const { memberList, config } = new Home({}, name, notary, incarnation)
  const { self } = memberList
  const value = Uint8Array.from(encodeValue('red', 100, stampBytes))
  new HybridLogicalClock(() => Date.now() + 1_000).write(value)
  for (const key of ['', 'a', 'b', 'c', storedKey('colour')]) self.log?.append(Kind.set, key, value, Infinity, 0)
  const writer = new Writer()
  writeHeader(writer, Message.delta, clusterTag(cluster), { name: sender, incarnation: 1, beat: 1 })
  for (let i = 0; i < 4; i++) writer.u8(0)
  const sections = new Sections(memberList, config, () => {})
  sections.write(writer, self, 4, 10_000, 'atLeastOne', 0)
  sections.end(writer)
  writer.u8(0)
  return writer.take()
}

for (const secured of [false, true]) {
  const claim = secured
    ? "a peer with a certificate cannot write another peer's keys"
    : "without certificates, any peer can write another peer's keys"
  t.test(claim, async (t) => {
    const tls = secured ? { tls: certificatesOf('one') } : {}
    const owner = await peerOn(t, [], tls)
    const reader = new Telepathine(0, [owner.name], { preset: 'local', ...singleLoopbackOptions, ...tls })
    t.teardown(() => reader.stop())
    let incarnation = 0
    const reasons: string[] = []
    reader.on('peer:new', (peer) => peer.name === owner.name && (incarnation = peer.incarnation))
    reader.on('peer:rejected', ({ reason }) => reasons.push(reason))
    await reader.start().ready()
    owner.set('colour', 'green')
    owner.set('shape', 'round')
    await until(() => reader.getRemote(owner.name, 'shape') === 'round')
    const certificates = secured ? new Certificates(certificatesOf('two'), '127.0.0.2') : undefined
    const address = '127.0.0.2'
    const hostile = new RecordingTransport(new SocketTransport())
    t.teardown(() => hostile.transport.close())
    await hostile.open({ address, cluster, security: certificates, udp: !secured })
    hostile.transport.sendFrame(reader.name, [forged(hostile.name, owner.name, incarnation, certificates)])
    await until(() => reasons.length > 0 || reader.getRemote(owner.name, 'colour') === 'red')
    t.equal(reader.getRemote(owner.name, 'colour'), secured ? 'green' : 'red')
    t.strictSame(reasons, secured ? [`not signed by ${owner.name}`] : [])
    hostile.transport.sendFrame(reader.name, [forged(owner.name, owner.name, incarnation, undefined)])
    if (secured) await until(() => reader.rejections === 2)
    owner.set('colour', 'blue')
    owner.set('size', 'large')
    await until(() => reader.getRemote(owner.name, 'size') === 'large')
    if (secured) t.equal(reader.getRemote(owner.name, 'colour'), 'blue')
  })
}

t.test('a joining peer accepts 100,000 signed keys that are relayed by a peer other than their owner', async (t) => {
  const tls = certificatesOf('one')
  const owner = await peerOn(t, [], { tls })
  const relay = await peerOn(t, [owner.name], { tls: certificatesOf('two'), address: '127.0.0.2' })
  for (let i = 0; i < 100_000; i++) owner.set(`key:${i}`, i)
  await until(() => relay.getRemote(owner.name, 'key:99999') === 99_999)
  const newcomer = await peerOn(t, [relay.name], { tls })
  const reasons: string[] = []
  newcomer.on('peer:rejected', ({ reason }) => reasons.push(reason))
  await until(() => newcomer.getRemote(owner.name, 'key:99999') === 99_999)
  t.equal(newcomer.getRemoteKeys(owner.name).length, 100_000)
  t.equal(newcomer.rejections, 0, `nothing is rejected: ${reasons.join(', ')}`)
})

t.test('a restarted peer signs all its data, including writes made during startup', async (t) => {
  const tls = certificatesOf('one')
  const owner = await peerOn(t, [], { tls })
  for (let i = 0; i < 5_000; i++) owner.set(`key:${i}`, i)
  owner.map('m').set('before', 1)
  await owner.stop()
  let late = 0
  const start = { isReady: false }
  const ready = owner
    .start()
    .ready()
    .then(() => (start.isReady = true))
  for (; !start.isReady; late++) {
    owner.set(`late:${late}`, late)
    owner.map('m').set(`late:${late}`, late)
    owner.delete(`key:${late}`)
    await nextTurn()
  }
  await ready
  const newcomer = await peerOn(t, [owner.name], { tls })
  await newcomer.joined()
  t.ok(late > 1, `${late} event loop iterations`)
  t.strictSame(newcomer.getRemoteKeys(owner.name).sort(), owner.keys().sort())
  t.strictSame([newcomer.map('m').size, newcomer.rejections], [late + 1, 0])
})

t.test('rotating the CA step by step makes a peer start exactly one new incarnation', async (t) => {
  const [first, second] = [certificatesOf('one'), certificatesOf('stranger', 'elsewhere')]
  const both = { ca: `${first.ca}\n${second.ca}` }
  const a = await peerOn(t, [], { tls: { ...first, ...both } })
  const b = await peerOn(t, [a.name], { tls: { ...first, ...both } })
  a.set('key', 'value')
  await until(() => b.getRemote(a.name, 'key') === 'value')
  const incarnations: number[] = []
  b.on('peer:new', ({ name, incarnation }) => {
    if (name === a.name) incarnations.push(incarnation)
  })
  for (const peer of [a, b]) peer.rekey({ ...second, ...both })
  a.set('key', 'other')
  await until(() => b.getRemote(a.name, 'key') === 'other')
  t.equal(incarnations.length, 1, 'with the certificate of the new authority')
  for (const peer of [a, b]) peer.rekey(second)
  const c = await peerOn(t, [b.name], { tls: second })
  await until(() => c.getRemote(a.name, 'key') === 'other' && b.getRemote(a.name, 'key') === 'other')
  t.equal(incarnations.length, 1, 'and not again when the old authority goes')
})
