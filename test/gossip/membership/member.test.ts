import t from 'tap'
import { thresholds } from '../../../lib/common/pure/thresholds.js'
import { localCapabilities } from '../../../lib/gossip/capabilities.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { ConnectionState } from '../../../lib/gossip/membership/member-state/connection-state.js'
import { LivenessState } from '../../../lib/gossip/membership/member-state/liveness-state.js'
import { ReplicationState } from '../../../lib/gossip/membership/member-state/replication-state.js'
import { nameOf, stranger } from '../fixtures/members.js'

t.test('isLive is true for alive and suspected members, and false for those that died or left', async (t) => {
  const member = stranger(nameOf(1))
  const living = (['alive', 'suspect', 'dead', 'left'] as const).filter((state) => {
    member.state = state
    return member.isLive
  })
  t.same(living, ['alive', 'suspect'])
  t.equal(member.name, nameOf(1))
})

t.test("maxVersion includes a member's metadata and capabilities even before it has a log", async (t) => {
  const member = new Member(getIdentity(nameOf(1), 1))
  t.same([member.introduced, member.maxVersion, member.gcVersion], [false, 0, 0])
  member.metadata = new Uint8Array(0)
  t.same([member.introduced, member.maxVersion, member.gcVersion, member.log], [true, 1, 0, undefined])
  member.capabilities = localCapabilities
  t.equal(member.maxVersion, 2)
})

t.test('members share frozen default state objects, and copy each one on first write', async (t) => {
  const writes = {
    liveness: (member: Member) => LivenessState.markProbed(member, 7),
    connection: (member: Member) => ConnectionState.addToBacklog(member, thresholds.highWaterMarkBytes),
    replication: (member: Member) => ReplicationState.ack(member, 7),
  }
  const groups = ['liveness', 'connection', 'replication'] as const
  const other = stranger(nameOf(2))
  for (const group of groups) {
    const member = stranger(nameOf(1))
    writes[group](member)
    const allocated = groups.filter((each) => member[each] !== other[each])
    t.strictSame(allocated, [group])
    t.ok(Object.isFrozen(other[group]))
  }
  t.notOk(other.connection.hasBacklog)
})

t.test("resetting a member's default state allocates no new objects", async (t) => {
  const member = stranger(nameOf(1))
  ConnectionState.clearBacklog(member)
  ReplicationState.resetLocalVersions(member)
  ReplicationState.stopExpectingEntries(member)
  t.equal(member.connection, ConnectionState.initial)
  t.equal(member.replication, ReplicationState.initial)
})

t.test('only a new incarnation lowers the acknowledged version', async (t) => {
  const member = stranger(nameOf(1))
  ReplicationState.ack(member, 7)
  ReplicationState.ack(member, 5)
  t.equal(member.replication.ackedVersion, 7)
  ReplicationState.resetLocalVersions(member)
  t.equal(member.replication.ackedVersion, 0)
})

t.test("a connection's backlog sets its congestion level, starting at half the high-water mark", async (t) => {
  const high = thresholds.highWaterMarkBytes
  const levels = [high / 2 - 1, high / 2, high, 4 * high, 4 * high + 1].map((bytes) => {
    const member = stranger(nameOf(1))
    ConnectionState.reportBacklog(member, bytes)
    return (['isOverloaded', 'isCongested', 'hasBacklog'] as const).find((level) => member.connection[level])
  })
  t.strictSame(levels, [undefined, 'hasBacklog', 'isCongested', 'isCongested', 'isOverloaded'])
})
