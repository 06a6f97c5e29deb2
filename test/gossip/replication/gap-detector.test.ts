import assert from 'node:assert/strict'
import t from 'tap'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { GapDetector } from '../../../lib/gossip/replication/gap-detector.js'
import { kindName } from '../../../lib/gossip/wire/message.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { bytesOf } from '../fixtures/members.js'

/**
 * Creates two peers that are in sync, and holds back the reader's next message of the given kind until `arrive` is
 * called.
 */
function withMessageInTransit(kind: string) {
  const cluster = Cluster.formed(2)
  const [writer, reader] = cluster.peers as [Peer, Peer]
  const receive = writer.receive.bind(writer)
  let arrive: (() => void) | undefined
  writer.receive = (...message) => {
    if (arrive === undefined && kindName(message[0]) === kind) arrive = () => receive(...message)
    else receive(...message)
  }
  cluster.until(() => arrive !== undefined, 60_000)
  assert.ok(arrive)
  return { cluster, writer, reader, arrive }
}

for (const kind of ['heartbeat', 'digest']) {
  t.test(`a ${kind} that arrives between a write and the next tick does not acknowledge that write`, async (t) => {
    const { cluster, writer, reader, arrive } = withMessageInTransit(kind)
    writer.gossip.set('key', bytesOf('value'), undefined, cluster.now)
    arrive()
    t.equal(writer.gossip.view.hasUnsharedWrites, true)
    cluster.until(() => !writer.gossip.view.hasUnsharedWrites, 5_000)
    t.equal(reader.get(writer, 'key'), 'value')
  })

  t.test(`a shutdown resends a lost write even if a delayed ${kind} arrives as the shutdown starts`, async (t) => {
    const { cluster, writer, reader, arrive } = withMessageInTransit(kind)
    cluster.cut(writer, reader)
    writer.gossip.set('key', bytesOf('value'), undefined, cluster.now)
    writer.gossip.beginLeave(cluster.now, cluster.now + 5_000)
    arrive()
    cluster.run(50)
    t.equal(writer.gossip.view.unconfirmed, undefined, 'the shutdown waits')
    cluster.cut(writer, reader, false)
    cluster.until(() => writer.gossip.view.unconfirmed !== undefined, 5_000)
    t.equal(reader.get(writer, 'key'), 'value')
  })
}

t.test('a broadcast postpones repair only if it has new entries', async (t) => {
  const isIncoming = (advanced: boolean): boolean => {
    const member = new Member(getIdentity('127.0.0.1:1', 1))
    const deps = { config: defaultConfig, lagReports: { onBroadcast: () => undefined } }
    const outcome = { member, gap: false, advanced, reached: 5, latest: 9 }
    new GapDetector(deps as never).expectMoreEntries(outcome as never, 'stream', 0)
    return member.hasEntriesInFlight(1)
  }
  t.strictSame([isIncoming(false), isIncoming(true)], [false, true])
})
