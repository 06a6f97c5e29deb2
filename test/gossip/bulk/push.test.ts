import t from 'tap'
import type { BulkDeps } from '../../../lib/gossip/bulk/batches.js'
import { Transfers } from '../../../lib/gossip/bulk/transfers.js'
import { pushRequestWindow } from '../../../lib/gossip/wire/pull.js'
import { Writer } from '../../../lib/gossip/wire/bytes.js'
import { Cluster } from '../fixtures/cluster.js'
import { Home, nameOf } from '../fixtures/members.js'

const logBytes = 50_000

/** Creates a joining peer with a large log, and a second peer (`partner`) with an open connection to it. */
function setting() {
  const cluster = new Cluster()
  const { now } = cluster
  const peer = cluster.add().start(1)
  const { gossip } = peer
  for (let i = 0; i < 10; i++) peer.set(`k${i}`, 'x'.repeat(logBytes / 10))
  const partner = cluster.add()
  gossip.connections.linkUp(partner.name, now)
  /** Delivers the second peer's first request, and returns whether the response contains the whole log. */
  const isPushed = (incarnation = 1): boolean => {
    const asker = cluster.add({}, partner.name).gossip
    asker.start(partner.name, incarnation, now)
    asker.seeds.add(peer.name)
    asker.tick(now)
    for (const { parts, via } of asker.takeEffects().sends) gossip.receive(Buffer.concat(parts), via, partner.name, now)
    gossip.tick(now)
    return Buffer.concat(gossip.takeEffects().sends.flatMap(({ parts }) => parts)).length > logBytes
  }
  return { connections: gossip.connections, name: partner.name, now, isPushed }
}

t.test('a joining peer pushes its log only once, however often another peer requests it', async (t) => {
  const { isPushed } = setting()
  t.strictSame([isPushed(), isPushed(), isPushed()], [true, false, false])
})

t.test('a joining peer pushes its log again if the first push may have been lost', async (t) => {
  const { connections, name, now, isPushed } = setting()
  isPushed()
  connections.linkUp(name, now)
  t.ok(isPushed(), 'the connection was replaced')
  connections.linkDown(name, 'closed', now)
  t.ok(isPushed(), 'the connection closed')
  t.ok(isPushed(2), 'the partner restarted')
})

t.test('a request for a push applies to later repairs for 5 s, or until an ordinary pull', async (t) => {
  const { memberList } = new Home()
  const reader = { name: nameOf(1), incarnation: 1 }
  memberList.getOrAdd(reader.name, 1, 0, undefined, 0)
  const outbox = { startMessage: () => new Writer(), stream() {} }
  const transfers = new Transfers({ memberList, outbox, writer: new Writer() } as unknown as BulkDeps)
  const pull = (bytes: number): void => transfers.serve(reader, { token: 1, bytes, bufferedBytes: 0, logs: [] }, 0)
  const scopeAt = (now: number, recipient = reader) => transfers.choosePush(recipient, [], true, now)
  t.equal(scopeAt(0), undefined)
  pull(pushRequestWindow)
  t.strictSame([scopeAt(4_999), scopeAt(5_000)], ['all', undefined])
  t.equal(scopeAt(0, { ...reader, incarnation: 2 }), undefined, 'not after a restart')
  pull(16_384)
  t.equal(scopeAt(0), undefined)
})
