import t from 'tap'
import { Kind } from '../../../lib/gossip/state/entry.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { bytesOf, Home, nameOf } from '../fixtures/members.js'

const dead = { how: 'dead', agoMs: 0 } as const

/** Adds peer 1, with metadata and one key. */
const met = (home: Home, incarnation = 1, now = 1_000): Member => {
  const member = home.memberList.getOrAdd(nameOf(1), incarnation, 5, undefined, now) as Member
  home.memberList.introduce(member, bytesOf('metadata'))
  home.memberList.getOrCreateLog(member, now).append(Kind.set, 'key', bytesOf('value'), Infinity, now)
  return member
}

const kinds = (home: Home): string[] => home.notices().map(({ kind }) => kind)

t.test('the local peer is a member from the start, and is on the hash ring', async (t) => {
  const { memberList } = new Home()
  t.equal(memberList.getByName(nameOf(0)), memberList.self)
  t.equal(memberList.getById(memberList.self.identity.id), memberList.self)
  t.same([memberList.size, memberList.liveCount, memberList.rings[1].size], [1, 0, 1])
})

t.test('a member is visible to users once its metadata has arrived', async (t) => {
  const home = new Home()
  const member = home.memberList.getOrAdd(nameOf(1), 1, 0, undefined, 1_000) as Member
  t.same(home.notices(), [])
  t.equal(home.memberList.liveCount, 0)
  home.memberList.introduce(member, bytesOf('metadata'))
  home.memberList.introduce(member, bytesOf('again'))
  t.same(home.notices(), [
    { kind: 'peer:new', peer: nameOf(1), incarnation: 1, metadata: bytesOf('metadata') },
    { kind: 'peer:start', peer: nameOf(1) },
  ])
  t.equal(home.memberList.liveCount, 1)
})

t.test('getOrAdd() returns an existing member without changing its state', async (t) => {
  const home = new Home()
  t.equal(met(home), home.memberList.getOrAdd(nameOf(1), 1, 9, dead, 2_000))
  t.equal(home.memberList.getByName(nameOf(1))?.state, 'alive')
})

t.test('peers in one process share an identity object, which is cached only while a member uses it', async (t) => {
  const isHeld = (name: string, incarnation: number): boolean => {
    const [first, second] = [getIdentity(name, incarnation), getIdentity(name, incarnation)]
    return first === second
  }
  const [home, other] = [new Home(), new Home()]
  const member = met(home, 7)
  t.equal(met(other, 7).identity, member.identity)
  home.memberList.getOrAdd(nameOf(1), 6, 0, undefined, 1_000)
  t.ok(isHeld(nameOf(1), 7), 'a suspicion about an older incarnation changes nothing')

  const newer = met(home, 8)
  other.memberList.forget(other.memberList.getByName(nameOf(1)) as Member, 2_000)
  t.ok(isHeld(nameOf(1), 8), 'nor does the departure of an older incarnation')
  home.memberList.forget(newer, 2_000)
  t.notOk(isHeld(nameOf(1), 8), 'forgotten')

  t.equal(home.memberList.getOrAdd('gone.example:1', 1, 0, { how: 'dead', agoMs: 1e12 }, 2_000), undefined)
  t.notOk(isHeld('gone.example:1', 1), 'dead for too long to become a member')
})

t.test('a newer incarnation immediately replaces the older one and removes its keys', async (t) => {
  const home = new Home()
  const older = met(home)
  home.notices()
  const newer = home.memberList.getOrAdd(nameOf(1), 2, 0, undefined, 2_000) as Member
  t.same(home.notices(), [
    { kind: 'peer:stop', peer: nameOf(1), reason: 'failed' },
    { kind: 'delete', peer: nameOf(1), key: 'key' },
  ])
  t.equal(home.memberList.getByName(nameOf(1)), newer)
  t.equal(home.memberList.getById(older.identity.id), undefined)
  t.same(newer.log?.keys(2_000) ?? [], [])
  t.same([home.memberList.size, home.memberList.liveCount], [2, 0])
})

t.test('an older incarnation never replaces a newer one', async (t) => {
  const home = new Home()
  const newer = met(home, 2)
  t.equal(home.memberList.getOrAdd(nameOf(1), 1, 1e6, undefined, 2_000), undefined)
  t.equal(home.memberList.getByName(nameOf(1)), newer)
})

t.test('other peers cannot replace the local peer', async (t) => {
  const { memberList } = new Home()
  t.equal(memberList.getOrAdd(nameOf(0), 9, 1, undefined, 1_000), undefined)
  t.equal(memberList.getByName(nameOf(0)), memberList.self)
})

t.test('no peer:start event is emitted for a member that is already dead when it is added', async (t) => {
  const home = new Home()
  const member = home.memberList.getOrAdd(nameOf(1), 1, 7, { how: 'dead', agoMs: 200 }, 1_000) as Member
  home.memberList.introduce(member, bytesOf(''))
  t.same(kinds(home), ['peer:new'])
  t.same([member.liveness.heartbeatAtDeath, member.liveness.stoppedAt, home.memberList.liveCount], [7, 800, 0])
})

t.test('emits peer:stop once with its reason, and peer:start on revival', async (t) => {
  const home = new Home()
  const member = met(home)
  home.notices()
  home.memberList.stop(member, 'dead', 2_000)
  home.memberList.stop(member, 'left', 3_000)
  t.same(home.notices(), [{ kind: 'peer:stop', peer: nameOf(1), reason: 'failed' }])
  t.same(
    [member.state, member.liveness.heartbeatAtDeath, member.liveness.stoppedAt, home.memberList.liveCount],
    ['dead', 5, 2_000, 0],
  )
  home.memberList.revive(member, 3_000)
  t.same(kinds(home), ['peer:start'])
  t.same([member.state, member.liveness.stoppedAt, home.memberList.liveCount], ['alive', Infinity, 1])
})

t.test('the peer:stop event has the reason "left" when a member leaves', async (t) => {
  const home = new Home()
  const member = met(home)
  home.notices()
  home.memberList.stop(member, 'left', 2_000)
  t.same(home.notices(), [{ kind: 'peer:stop', peer: nameOf(1), reason: 'left' }])
})

t.test('a forgotten member is added again only with a higher heartbeat counter or incarnation', async (t) => {
  const home = new Home()
  const member = met(home)
  home.memberList.stop(member, 'dead', 2_000)
  home.notices()
  home.memberList.forget(member, 0)
  t.same(home.notices(), [
    { kind: 'delete', peer: nameOf(1), key: 'key' },
    { kind: 'peer:forgotten', peer: nameOf(1) },
  ])
  t.equal(home.memberList.getByName(nameOf(1)), undefined)
  for (const beat of [0, 4, 5]) t.equal(home.memberList.getOrAdd(nameOf(1), 1, beat, dead, 3_000), undefined)
  t.ok(home.memberList.getOrAdd(nameOf(1), 1, 6, undefined, 3_000))

  const other = new Home()
  const gone = met(other)
  other.memberList.forget(gone, 0)
  t.ok(other.memberList.getOrAdd(nameOf(1), 2, 0, undefined, 3_000))
})

t.test('an incarnation older than a forgotten one is not added', async (t) => {
  const home = new Home()
  home.memberList.forget(met(home, 5), 2_000)
  for (const incarnation of [1, 4]) {
    t.equal(home.memberList.getOrAdd(nameOf(1), incarnation, 1e6, undefined, 2_000), undefined)
  }
  t.ok(home.memberList.isIgnored(getIdentity(nameOf(1), 5).id))
  t.notOk(home.memberList.isIgnored(getIdentity(nameOf(1), 6).id))
})

t.test('a member that died too long ago to still be gossiped is not added', async (t) => {
  const { memberList } = new Home({ forgetAfterMs: 1_000 })
  t.equal(memberList.getOrAdd(nameOf(1), 1, 0, { how: 'left', agoMs: 500 }, 5_000), undefined)
  t.equal(memberList.getOrAdd(nameOf(1), 1, 0, { how: 'left', agoMs: 499 }, 5_000)?.liveness.stoppedAt, 4_501)
})

t.test('the record of forgotten members is bounded', async (t) => {
  const home = new Home()
  const names: string[] = []
  for (let i = 1; i <= 5_000; i++) {
    const member = home.memberList.getOrAdd(nameOf(i), 1, 1, dead, 1_000) as Member
    names.push(member.name)
    home.memberList.forget(member, 0)
  }
  const remembered = names.filter((name) => home.memberList.isForgotten(name, 1, 1)).length
  t.equal(remembered, 4_096)
  t.equal(names.filter((name) => home.memberList.isIgnored(getIdentity(name, 1).id)).length, 4_096)
  t.equal(home.memberList.size, 1)
})

t.test('maxPeers limits the number of members, but a new incarnation can still replace an old one', async (t) => {
  const home = new Home({ maxPeers: 3 })
  for (let i = 1; i <= 10; i++) home.memberList.getOrAdd(nameOf(i), 1, 0, undefined, 1_000)
  t.equal(home.memberList.size, 4)
  t.ok(home.memberList.getOrAdd(nameOf(2), 2, 0, undefined, 1_000))
  home.memberList.forget(home.memberList.getByName(nameOf(3)) as Member, 2_000)
  t.ok(home.memberList.getOrAdd(nameOf(9), 1, 0, undefined, 1_000))
})

t.test('recentlyChanged() returns the members that changed in the last three seconds, oldest first', async (t) => {
  const home = new Home()
  const add = (i: number): Member => home.memberList.getOrAdd(nameOf(i), 1, 0, undefined, 1_000) as Member
  const [a, b, c] = [add(1), add(2), add(3)]
  home.memberList.markChanged(a, 1_000)
  home.memberList.markChanged(b, 2_000)
  home.memberList.markChanged(c, 2_500)
  home.memberList.markChanged(a, 3_000)
  t.same(
    home.memberList.recentlyChanged(3_000).map(({ name }) => name),
    [b, c, a].map(({ name }) => name),
  )
  t.same(
    home.memberList.recentlyChanged(5_200).map(({ name }) => name),
    [c, a].map(({ name }) => name),
  )
  t.same(home.memberList.recentlyChanged(9_000), [])
  for (let i = 1; i <= 300; i++) home.memberList.markChanged(add(i), 9_000)
  t.equal(home.memberList.recentlyChanged(9_000).length, 256, 'and at most 256')
})

t.test('dead members are gossiped and included in the state checksum for half of forgetAfterMs', async (t) => {
  const home = new Home({ forgetAfterMs: 1_000 })
  const alone = home.memberList.getSummaryHash(1_000)
  const member = met(home)
  home.memberList.markChanged(member, 1_000)
  const both = home.memberList.getSummaryHash(1_000)
  t.not(both, alone)
  home.memberList.stop(member, 'dead', 2_000)
  const withDead = home.memberList.getSummaryHash(2_000)
  t.not(withDead, both)
  t.not(withDead, alone)
  t.ok(home.memberList.isAdvertised(member, 2_499))
  t.notOk(home.memberList.isAdvertised(member, 2_500))
  home.memberList.summary.invalidate(member)
  t.equal(home.memberList.getSummaryHash(2_499), withDead)
  home.memberList.summary.invalidate(member)
  t.equal(home.memberList.getSummaryHash(2_500), alone)
})

t.test('a forgotten member leaves nothing in the expiry queue or the state checksum', async (t) => {
  const home = new Home()
  const alone = home.memberList.getSummaryHash(1_000)
  const member = met(home)
  member.log?.append(Kind.set, 'timed', bytesOf('x'), 2_000, 1_000)
  home.memberList.markChanged(member, 1_000)
  home.memberList.getSummaryHash(1_000)
  home.notices()
  home.memberList.forget(member, 0)
  home.expire(10_000)
  t.same(kinds(home), ['delete', 'delete', 'peer:forgotten'], 'the key with a lifetime is reported too')
  t.same(home.witness.reported, [])
  t.equal(home.memberList.getSummaryHash(1_000), alone)
  t.same(home.memberList.recentlyChanged(1_000), [])
})

t.test('a new incarnation of the local peer replaces the previous one', async (t) => {
  const home = new Home()
  const { self } = home.memberList
  home.memberList.setSelf(new Member({ ...self.identity, incarnation: 2, id: self.identity.id + 1 }, self.log))
  t.not(home.memberList.self, self)
  t.equal(home.memberList.getById(self.identity.id), undefined)
  t.same(
    [home.memberList.size, home.memberList.rings[0].size, home.memberList.rings[0].at(0)],
    [1, 1, home.memberList.self],
  )
})

t.test('at maxPeers, a new live peer replaces the member that departed earliest', async (t) => {
  const home = new Home({ maxPeers: 2 })
  const add = (i: number): Member => home.memberList.getOrAdd(nameOf(i), 1, 1, undefined, 0) as Member
  const [first, second] = [add(1), add(2)]
  home.memberList.stop(second, 'left', 1_000)
  home.memberList.stop(first, 'dead', 2_000)
  t.equal(
    home.memberList.getOrAdd(nameOf(3), 1, 1, { how: 'dead', agoMs: 0 }, 3_000),
    undefined,
    'a dead peer does not',
  )
  t.ok(home.memberList.getOrAdd(nameOf(3), 1, 1, undefined, 3_000))
  t.equal(home.memberList.getByName(second.name), undefined)
  t.ok(home.memberList.getByName(first.name))
  t.ok(home.memberList.getOrAdd(nameOf(4), 1, 1, undefined, 3_000))
  home.notices()
  t.equal(home.memberList.getOrAdd(nameOf(5), 1, 1, undefined, 3_000), undefined, 'all members are alive')
  t.same(home.notices(), [
    { kind: 'rejected', from: nameOf(5), reason: 'too many peers: maxPeers is 2', code: 'limit:peers' },
  ])
})

t.test('after a partition of any length, set and delete events report the keys that changed', async (t) => {
  for (const splitMs of [2_000, 20_000, 90_000]) {
    const cluster = Cluster.formed(4, { tombstoneGraceMs: 5_000, forgetAfterMs: 60_000 })
    const [a, b, ...others] = cluster.peers as [Peer, Peer, Peer, Peer]
    for (const key of ['same', 'changed', 'deleted']) a.set(key, 'old')
    cluster.run(1_000)
    const before = b.notices.length
    for (const other of [a, ...others]) cluster.cut(b, other)
    cluster.run(splitMs / 2)
    a.set('changed', 'new')
    a.delete('deleted')
    a.set('added', 'new')
    cluster.run(splitMs / 2)
    for (const other of [a, ...others]) cluster.cut(b, other, false)
    cluster.run(10_000)
    const known = new Set<string>()
    for (const { notice } of b.notices) {
      if (notice.kind === 'set') known.add(notice.key)
      else if (notice.kind === 'delete') known.delete(notice.key)
    }
    t.strictSame([...known].toSorted(), ['added', 'changed', 'same'], `a split of ${splitMs} ms`)
    const isForgotten = b.reported('peer:forgotten').length > 0
    t.equal(isForgotten, splitMs === 90_000)
    const set = b.reported('set', before).map(({ key }) => key)
    t.strictSame(set.toSorted(), isForgotten ? ['added', 'changed', 'same'] : ['added', 'changed'])
  }
})

t.test('the list of ignored logs can hold maxPeers additional entries while a peer is joining', async (t) => {
  const { memberList } = new Home({ maxPeers: 6_000 })
  memberList.isJoining = true
  const ids = Array.from({ length: 11_000 }, (_, id) => id)
  for (const id of ids) memberList.ignoreLog(id)
  t.equal(ids.filter((id) => memberList.isIgnored(id)).length, 4_096 + 6_000)
})
