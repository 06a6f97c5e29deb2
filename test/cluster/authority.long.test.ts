import t, { type Test } from 'tap'
import { systemClock } from '../../lib/common/time/clock.js'
import { Telepathine } from '../../lib/index.js'
import { authority, certificate, dayMs, type IssuedCertificate, skipWithoutOpenssl } from '../fixtures/issuer.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)
const options = { skip: skipWithoutOpenssl }

/** Returns the `tls` option before a CA rotation and after each of its three steps. */
function rotation(): Record<'old' | 'trusting' | 'switched' | 'next', IssuedCertificate> {
  const [old, next] = [certificate(authority('old'), [-50, 50]), certificate(authority('next'))]
  const ca = old.ca + next.ca
  return { old, trusting: { ...old, ca }, switched: { ...next, ca }, next }
}

/**
 * Starts a peer with its clock set back by `days` days during startup, so that it appears to have been running that
 * long.
 */
async function start(
  t: Test,
  tls: IssuedCertificate,
  seed?: Telepathine,
  days = 0,
  Peer = Telepathine,
): Promise<Telepathine> {
  let behindMs = days * dayMs
  const clock = { ...systemClock, wall: () => Date.now() - behindMs }
  const peer = new Peer(0, seed === undefined ? [] : [seed.name], { tls, preset: 'local', ...(days > 0 && { clock }) })
  t.teardown(() => peer.stop())
  await peer.start().ready()
  behindMs = 0
  return peer
}

let writes = 0

/** Makes every peer write a new value, and waits until each peer has received all the values. */
async function allConverse(...peers: Telepathine[]): Promise<void> {
  const value = ++writes
  for (const peer of peers) peer.set('fresh', value)
  await until(() => peers.every((reader) => peers.every(({ name }) => reader.getRemote(name, 'fresh') === value)))
}

t.test('long-running peers stay connected through each step of a CA rotation', options, async (t) => {
  const { old, trusting, switched, next } = rotation()
  const a = await start(t, old, undefined, 30)
  const b = await start(t, old, a, 2)
  a.set('kept', 1)
  for (const tls of [trusting, switched, next]) {
    for (const peer of [a, b]) {
      peer.rekey(tls)
      await allConverse(a, b)
    }
  }
  t.strictSame([b.livePeers(), b.getRemote(a.name, 'kept')], [[a.name], 1])
})

t.test(
  `a peer on release ${previousRelease.version} accepts a long-running peer that switched to a new CA`,
  options,
  async (t) => {
    const released = (await import(`${await releasedPackage()}/dist/lib/index.js`)) as {
      Telepathine: typeof Telepathine
    }
    const { old, switched, next } = rotation()
    const own = await start(t, old, undefined, 30)
    own.rekey(next)
    const other = await start(t, switched, own, 0, released.Telepathine)
    await allConverse(own, other)
    t.strictSame(other.livePeers(), [own.name])
  },
)

t.test('a peer that trusts only the new CA can join peers that still trust both CAs', options, async (t) => {
  const { trusting, switched, next } = rotation()
  const seed = await start(t, trusting, undefined, 30)
  seed.set('kept', 1)
  seed.rekey(switched)
  const newcomer = await start(t, next, seed)
  await until(() => newcomer.isComplete)
  t.equal(newcomer.getRemote(seed.name, 'kept'), 1)
})

for (const fate of ['has left', 'is partitioned', 'still reaches the seed'] as const) {
  t.test(`a peer finishes its initial sync without the log of an untrusted peer that ${fate}`, options, async (t) => {
    const { trusting, switched, next } = rotation()
    const seed = await start(t, trusting)
    const excluded = await start(t, trusting, seed)
    excluded.map('m').set('shared', 1)
    await allConverse(seed, excluded)
    if (fate === 'has left') await excluded.stop()
    seed.rekey(fate === 'still reaches the seed' ? switched : next)
    const newcomer = await start(t, next, seed)
    await until(() => newcomer.isComplete)
    t.equal(newcomer.map('m').get('shared'), 1)
    t.strictSame([newcomer.livePeers(), newcomer.getRemote(excluded.name, 'fresh')], [[seed.name], undefined])
    // The partition can come before the receipt for the write, which the excluded peer then has to assume is lost.
    if (fate === 'is partitioned') await excluded.stop().catch((error) => t.has(error, { code: 'ERR_PEER_LOST' }))
    if (fate !== 'still reaches the seed') return
    newcomer.rekey(switched)
    await t.resolves(allConverse(seed, excluded, newcomer), 'the log arrives once its authority is trusted')
  })
}

t.test('rekey() does not start a new incarnation for a renewed or invalid certificate', options, async (t) => {
  const [first, second] = [authority('first'), authority('second')]
  const ca = first.cert + second.cert
  const tls = { ...certificate(first, [-50, 50]), ca }
  const a = await start(t, tls, undefined, 30)
  const b = await start(t, tls, a)
  await allConverse(a, b)
  let incarnations = 0
  b.on('peer:new', () => void incarnations++)
  t.throws(() => a.rekey({ ...certificate(second, [-9, -1]), ca }))
  a.rekey({ ...certificate(first), ca })
  await allConverse(a, b, await start(t, tls, b))
  t.equal(incarnations, 1, 'only the joining peer')
})

t.test('rekey() throws for a certificate that other peers would reject, and keeps the old one', options, async (t) => {
  const root = authority('root')
  const middle = authority('middle', undefined, root)
  const [plain, below] = [certificate(root), certificate(middle)]
  const through = (issuer: IssuedCertificate, leaf = certificate(issuer)) => ({
    ...leaf,
    cert: leaf.cert + issuer.cert,
    ca: root.cert,
  })
  const expired = authority('expired', [-9, -1])
  const peer = await start(t, plain)
  const defective: [IssuedCertificate, RegExp][] = [
    [certificate(root, [-9, -1]), /cert must be valid now, got "CN=peer", valid from/],
    [certificate(root, [0.1, 9]), /cert must be valid now/],
    [through(authority('late', [-9, -1], root)), /cert must be valid now, got "CN=late"/],
    [{ ...plain, ca: authority('root').cert }, /cert must chain to an authority in ca.*"CN=root"/],
    [{ ...below, ca: root.cert }, /cert must chain to an authority in ca.*"CN=middle"/],
    [below, /ca must chain to a root.*"CN=middle"/],
    [certificate(expired), /ca must .* be valid now, got "CN=expired"/],
    [certificate(root, undefined, 'extendedKeyUsage=serverAuth'), /cert must allow serverAuth and clientAuth/],
  ]
  for (const [tls, message] of defective) t.throws(() => peer.rekey(tls), { code: 'ERR_OPTION', message })
  await t.resolves(allConverse(peer, await start(t, plain, peer)))
  t.doesNotThrow(() => peer.rekey(certificate(root, [0.001, 9])), "the CA's clock may be a little ahead")
  const sound = [through(middle), { ...below, ca: middle.cert + root.cert }, { ...plain, ca: expired.cert + root.cert }]
  for (const tls of sound) t.doesNotThrow(() => peer.rekey(tls))
  await t.resolves(allConverse(peer, await start(t, plain, peer)))
})
