import t from 'tap'
import type { GossipConfig } from '../../../lib/gossip/config.js'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { bytesOf, nameOf, textOf } from '../fixtures/members.js'

const low = { maxKeyBytes: 64, maxValueBytes: 2_000 }
const large = 'x'.repeat(5_000)

/** Creates a writer with the default limits, and a peer with lower limits. */
function pair(limits: Partial<GossipConfig>, isSigned = false) {
  const cluster = new Cluster({ identified: isSigned })
  const add = (config: Partial<GossipConfig>, ...seeds: Peer[]): Peer => {
    const name = nameOf(cluster.peers.length + 1)
    const provider = isSigned ? new VirtualSignatureProvider(name) : undefined
    return cluster.add(config, name, provider).start(cluster.now, seeds)
  }
  const writer = add({})
  const limited = add(limits, writer)
  cluster.run(1_000)
  return { cluster, writer, limited, add }
}

function writeAround(cluster: Cluster, writer: Peer): void {
  writer.set('grows', 'small')
  cluster.run(100)
  writer.set('before', '1')
  writer.set('grows', large)
  writer.set('k'.repeat(100), '2')
  writer.say('event', large)
  writer.say('event', 'small')
  writer.set('after', '3')
  cluster.run(1_000)
}

for (const isSigned of [false, true]) {
  const signed = isSigned ? ', in signed logs' : ''

  t.test(`a peer reports an oversized value, deletes its key and receives the other keys${signed}`, async (t) => {
    const { cluster, writer, limited } = pair(low, isSigned)
    writeAround(cluster, writer)
    t.strictSame(limited.keys(writer), ['after', 'before'])
    t.match(limited.reported('delete'), [{ key: 'grows' }])
    t.strictSame(
      limited.reported('event').map(({ value }) => textOf(value)),
      ['small'],
    )
    t.match(limited.reported('missed'), [{ count: 1 }])
    const reports = Object.entries(low)
      .reverse()
      .map(([cause, limit]) => ({ kind: 'incomplete', owner: writer.name, by: limited.name, cause, limit }))
    t.strictSame([limited.reported('incomplete'), writer.reported('incomplete')], [reports, reports])
    writer.set('grows', 'small again')
    cluster.run(100)
    t.equal(limited.get(writer, 'grows'), 'small again')
  })

  t.test(`a joining peer fetches entries from elsewhere if they exceed its seed's size limits${signed}`, async (t) => {
    const { cluster, writer, limited, add } = pair(low, isSigned)
    writeAround(cluster, writer)
    const late = add({}, limited)
    cluster.until(() => late.gossip.view.hasJoined, 2_000)
    t.strictSame(late.keys(writer), writer.keys(writer))
    t.equal(late.reported('event').length, 2)
  })
}

t.test('a joining peer reports an oversized entry that no running peer has, and copies the rest', async (t) => {
  for (const isSigned of [false, true]) {
    const { cluster, writer, limited, add } = pair(low, isSigned)
    writeAround(cluster, writer)
    writer.crash()
    cluster.run(100)
    for (const [limits, cause] of [
      [low, 'maxValueBytes'],
      [{}, 'source'],
    ] as const) {
      const late = add(limits, limited)
      cluster.run(1_000)
      t.strictSame([late.gossip.view.isComplete, late.keys(writer)], [true, ['after', 'before']])
      t.match(late.reported('incomplete')[0], { owner: writer.name, cause })
    }
  }
})

t.test('no message exceeds the maxFrameBytes of a known peer', async (t) => {
  const { cluster, writer, limited } = pair({ ...low, maxFrameBytes: 1 << 16 })
  cluster.keepsMessages = true
  writer.set('huge', 'x'.repeat(100_000))
  writer.set('after', '1')
  cluster.run(2_000)
  t.strictSame(limited.keys(writer), ['after'])
  t.ok(cluster.messages.every(({ bytes }) => bytes.length <= 1 << 16))
})

t.test('a peer at maxStateBytes catches up after deletions, and others still get all keys', async (t) => {
  const { cluster, writer, limited, add } = pair({ maxStateBytes: 1 << 16 })
  writer.set('grows', 'small')
  for (let i = 0; i < 200; i++) writer.set(`key ${i}`, 'x'.repeat(1_000))
  writer.set('grows', large)
  cluster.run(1_000)
  t.ok(limited.keys(writer).length < 130)
  t.equal(limited.get(writer, 'grows'), undefined)
  for (const peer of [writer, limited]) t.match(peer.reported('incomplete'), [{ cause: 'maxStateBytes' }])
  const late = add({}, limited)
  cluster.until(() => late.gossip.view.hasJoined, 2_000)
  t.equal(late.keys(writer).length, 201)
  for (let i = 0; i < 170; i++) writer.delete(`key ${i}`)
  cluster.run(3_000)
  t.strictSame(limited.keys(writer), writer.keys(writer))
})

t.test('deleting keys frees space immediately, and their tombstones stay within a budget', async (t) => {
  const maxStateBytes = 1 << 16
  const cluster = Cluster.formed(3, { maxStateBytes })
  const [writer, near, far] = cluster.peers as [Peer, Peer, Peer]
  for (let round = 0; round < 6; round++) {
    if (round === 1) far.stalledUntil = cluster.now + 450
    for (const key of writer.keys(writer)) writer.gossip.delete(key, cluster.now)
    for (let i = 0; i < 600; i++) writer.gossip.set(`${round}:${i}`, bytesOf('x'), undefined, cluster.now)
    writer.tick()
    cluster.run(100)
  }
  cluster.run(3_000)
  t.throws(() => writer.set('more', large), { code: 'ERR_TOO_LARGE' })
  t.strictSame([near.keys(writer), far.keys(writer)], [writer.keys(writer), writer.keys(writer)])
  t.ok((writer.gossip.view.peer(writer.name)?.gcVersion ?? 0) > 0, 'the oldest were collected before their time')
  t.strictSame(near.reported('incomplete'), [])
})

t.test('internal entries still fit when user entries have reached the size limit', async (t) => {
  const cluster = Cluster.formed(2, { maxStateBytes: 1 << 16 })
  const [writer, other] = cluster.peers as [Peer, Peer]
  writer.set('all', 'x'.repeat(65_300))
  for (const key of ['key', '\0\0escaped', '\0plist']) t.throws(() => writer.set(key, large))
  for (let i = 0; i < 40; i++) writer.set(`\0service ${i}`, large)
  cluster.run(1_000)
  t.equal(other.keys(writer).length, 41)
})
