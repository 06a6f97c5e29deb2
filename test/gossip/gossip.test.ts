import assert from 'node:assert/strict'
import t from 'tap'
import { defaultConfig } from '../../lib/gossip/config.js'
import type { Notice } from '../../lib/gossip/effects.js'
import { Gossip } from '../../lib/gossip/gossip.js'
import { updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { kindName } from '../../lib/gossip/wire/message.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import { VirtualSignatureProvider } from '../../simulation/peers/signature-provider.js'
import { Cluster, type Peer } from './fixtures/cluster.js'
import { bytesOf, nameOf, textOf } from './fixtures/members.js'
import { long } from '../fixtures/long.js'

/** Returns the peers of a cluster, typed as a tuple with at least two elements. */
const first = (cluster: Cluster): [Peer, Peer, ...Peer[]] => cluster.peers as [Peer, Peer, ...Peer[]]

const everybodyKnows = (cluster: Cluster, key: string, value: string | undefined, of: Peer) => () =>
  cluster.peers.every((peer) => !peer.up || peer.get(of, key) === value)

/** Returns a predicate that checks whether every running peer has been notified that `gone` stopped. */
const allToldOfStop = (cluster: Cluster, gone: Peer) => () =>
  cluster.peers.every((peer) => peer === gone || !peer.up || peer.toldAt('peer:stop', gone) !== undefined)

t.test('a peer joins a cluster through its seeds', async (t) => {
  t.test('peers that join through one seed emit peer:new and peer:start exactly once for each other', async (t) => {
    const cluster = new Cluster()
    for (let i = 0; i < 6; i++) cluster.add({ metadata: bytesOf(`m${i}`) }).start(100 + i, cluster.peers.slice(0, 1))
    cluster.until(() => cluster.isWhole(), 500)
    cluster.run(5_000)
    for (const peer of cluster.peers) {
      const others = cluster.peers.filter((other) => other !== peer)
      t.same(peer.live(), others.map(({ name }) => name).sort())
      for (const kind of ['peer:new', 'peer:start'] as const) {
        t.same(
          peer
            .reported(kind)
            .map((notice) => notice.peer)
            .sort(),
          peer.live(),
        )
      }
      for (const { peer: name, incarnation, metadata } of peer.reported('peer:new')) {
        const i = cluster.peers.findIndex((other) => other.name === name)
        t.same([incarnation, textOf(metadata)], [100 + i, `m${i}`])
      }
      t.same(peer.gossip.view.peers('dead'), [])
      t.same(peer.reported('rejected'), [])
    }
  })

  t.test('a peer joins through a seed that starts later', async (t) => {
    const cluster = new Cluster()
    const [early, late] = [cluster.add(), cluster.add()]
    early.start(1, [late])
    cluster.run(10_000)
    t.same(early.live(), [])
    late.start(1)
    t.ok(cluster.until(() => cluster.isWhole(), 2_000) <= 1_100)
  })

  t.test('a peer emits no events about its own membership or writes', async (t) => {
    const cluster = Cluster.formed(3)
    const [one] = first(cluster)
    one.set('a', '1', 1_000)
    one.say('hello')
    one.delete('a')
    cluster.run(3_000)
    t.same(
      one.notices.filter(({ notice }) => 'peer' in notice && notice.peer === one.name),
      [],
    )
    t.notOk(one.gossip.seeds.add(one.name))
    t.notOk(one.gossip.view.peers('all').includes(one.name))
    t.equal(one.gossip.view.peer(one.name)?.state, 'alive')
  })

  t.test('a peer that joins later receives all keys and unexpired events', async (t) => {
    const cluster = Cluster.formed(4)
    const [one] = first(cluster)
    one.set('a', '1')
    one.set('b', '2')
    one.delete('b')
    one.say('lasting', 'x', 60_000)
    one.say('short', 'y', 1_000)
    cluster.run(2_000)
    const late = cluster.add().start(1, [cluster.peers[1] as Peer])
    cluster.until(() => cluster.isWhole() && late.get(one, 'a') === '1', 1_000)
    cluster.run(1_000)
    t.same(late.keys(one), ['a'])
    t.same(
      late.reported('event').map(({ event }) => event),
      ['lasting'],
    )
    t.same(late.reported('delete'), [])
  })
})

t.test('keys replicate to all peers', async (t) => {
  t.test('a key reaches all peers within milliseconds, and is reported once', async (t) => {
    const cluster = Cluster.formed(12)
    const [one, ...others] = first(cluster)
    one.set('colour', 'green')
    t.ok(cluster.until(everybodyKnows(cluster, 'colour', 'green', one), 100) <= 20)
    cluster.run(5_000)
    for (const other of others) {
      t.same(other.reported('set'), [
        { kind: 'set', peer: one.name, key: 'colour', value: bytesOf('green'), deadline: undefined },
      ])
    }
  })

  t.test('the redundant second broadcast delivers most updates whose first copy is lost', async (t) => {
    const cluster = Cluster.formed(30, {}, 2)
    const [one, ...others] = first(cluster)
    cluster.loss = 0.1
    let reached = 0
    for (let i = 0; i < 30; i++) {
      one.set('k', String(i))
      // Check before anti-entropy has had time to repair anything.
      cluster.run(14)
      reached += others.filter((other) => other.get(one, 'k') === String(i)).length
      cluster.run(486)
    }
    t.ok(reached / 30 / others.length > 0.93, `${reached} of ${30 * others.length}`)
  })

  t.test('anti-entropy repairs lost updates', async (t) => {
    const cluster = Cluster.formed(12, {}, 3)
    const [one] = first(cluster)
    cluster.loss = 0.3
    for (let i = 0; i < 20; i++) {
      one.set(`k${i}`, String(i))
      cluster.run(50)
    }
    t.ok(cluster.until(() => cluster.peers.every((peer) => peer.keys(one).length === 20), 2_000) < 1_000)
    cluster.run(1_000)
    for (const peer of cluster.peers.slice(1)) t.equal(peer.reported('set').length, 20)
  })

  t.test('infrequent heartbeats do not delay the repair of lost updates', async (t) => {
    const rare = { heartbeatIntervalMs: 60_000, acceptablePauseMs: 90_000, minDeviationMs: 15_000 }
    const cluster = Cluster.formed(10, rare)
    const [one, ...others] = first(cluster)
    cluster.run(20_000)
    cluster.loss = 1
    one.set('k', 'v')
    cluster.run(50)
    cluster.loss = 0
    t.ok(cluster.until(() => others.every((other) => other.get(one, 'k') === 'v'), 60_000) < 3_000)
  })

  t.test('a deleted key disappears everywhere, and is reported as deleted', async (t) => {
    const cluster = Cluster.formed(5)
    const [one, ...others] = first(cluster)
    one.set('a', '1')
    cluster.run(50)
    t.ok(one.delete('a'))
    t.notOk(one.delete('a'))
    t.equal(one.get(one, 'a'), undefined)
    cluster.run(50)
    for (const other of others) {
      t.equal(other.get(one, 'a'), undefined)
      t.same(other.reported('delete'), [{ kind: 'delete', peer: one.name, key: 'a' }])
    }
    cluster.run(130_000)
    for (const other of others) t.same(other.keys(one), [])
  })

  t.test('a key expires on time on all peers, and the expiry is reported once', async (t) => {
    const cluster = Cluster.formed(4)
    const [one] = first(cluster)
    const start = cluster.now
    one.set('a', '1', 1_000)
    cluster.run(900)
    t.ok(everybodyKnows(cluster, 'a', '1', one)())
    cluster.run(140)
    t.ok(everybodyKnows(cluster, 'a', undefined, one)())
    cluster.run(5_000)
    for (const peer of cluster.peers) {
      const expired = peer.reported('expired')
      t.equal(expired.length, 1)
      t.same([expired[0]?.key, expired[0] && textOf(expired[0].value)], ['a', '1'])
      const at = peer.toldAt('expired', one) as number
      t.ok(at >= start + 1_000 && at <= start + 1_040, `after ${at - start} ms`)
      t.same(peer.reported('delete'), [])
    }
  })

  t.test('a key that is set again before its deadline does not expire', async (t) => {
    const cluster = Cluster.formed(3)
    const [one, other] = first(cluster)
    one.set('a', '1', 1_000)
    cluster.run(500)
    one.set('a', '2')
    cluster.run(5_000)
    t.equal(other.get(one, 'a'), '2')
    t.same(other.reported('expired'), [])
  })

  t.test('a value of one megabyte arrives unchanged', async (t) => {
    const cluster = Cluster.formed(5)
    const [one, ...others] = first(cluster)
    const value = new Uint8Array(1 << 20).map((_, i) => (i * 31) & 255)
    one.gossip.set('large', value, undefined, cluster.now)
    one.tick()
    cluster.until(() => others.every((other) => other.keys(one).includes('large')), 1_000)
    for (const other of others)
      t.ok(Buffer.from(value).equals(other.gossip.view.get(one.name, 'large', cluster.now)?.value as Uint8Array))
  })

  t.test('a joining peer sees a member as live before it has received all of its 10,000 keys', async (t) => {
    const cluster = Cluster.formed(2)
    const [one] = first(cluster)
    for (let i = 0; i < 10_000; i++)
      one.gossip.set(`key ${i}`, bytesOf(`value ${i}`.padEnd(80, '.')), undefined, cluster.now)
    one.tick()
    cluster.until(() => cluster.peers.every((peer) => peer.keys(one).length === 10_000), 5_000)
    cluster.streamBytesPerMs = 10_000
    const late = cluster.add().start(1, [cluster.peers[1] as Peer])
    const sent = cluster.sent.stream
    cluster.until(() => late.live().length === 2, 500)
    t.ok(late.keys(one).length < 10_000)
    t.ok(cluster.until(() => late.keys(one).length === 10_000, 5_000) < 500)
    t.ok(cluster.sent.stream - sent < 200, `${cluster.sent.stream - sent} messages`)
    t.equal(late.get(one, 'key 9999'), 'value 9999'.padEnd(80, '.'))
    t.equal(late.reported('set').length, 10_000)
  })

  t.test('after a partition heals, both sides have the same keys', async (t) => {
    const cluster = Cluster.formed(6)
    const [left, right] = [cluster.peers.slice(0, 3), cluster.peers.slice(3)]
    const cut = (isCut: boolean): void => left.forEach((a) => right.forEach((b) => cluster.cut(a, b, isCut)))
    const whole = (peer: Peer) =>
      cluster.peers.filter((other) => other !== peer).every((other) => peer.keys(other).includes('meanwhile'))
    cut(true)
    cluster.run(10_000)
    for (const peer of cluster.peers) {
      t.equal(peer.live().length, 2)
      peer.set('meanwhile', peer.name)
    }
    cluster.run(10_000)
    cut(false)
    t.ok(cluster.until(() => cluster.isWhole() && cluster.peers.every(whole), 10_000) < 5_000)
    for (const peer of cluster.peers) t.equal(peer.reported('peer:new').length, 5, 'the peers are not reported as new')
  })
})

t.test('events are broadcast to the other peers', async (t) => {
  t.test('all peers receive each event once and in order, despite packet loss', async (t) => {
    const cluster = Cluster.formed(10, {}, 5)
    const speakers = cluster.peers.slice(0, 3)
    cluster.loss = 0.1
    for (let i = 0; i < 100; i++) {
      for (const speaker of speakers) speaker.say('count', String(i))
      cluster.run(i % 10 === 0 ? 30 : 1)
    }
    cluster.loss = 0
    cluster.run(3_000)
    for (const peer of cluster.peers) {
      for (const speaker of speakers) {
        const heard = peer
          .reported('event')
          .filter((notice) => notice.peer === speaker.name)
          .map(({ value }) => Number(textOf(value)))
        t.same(heard, peer === speaker ? [] : Array.from({ length: 100 }, (_, i) => i))
      }
      t.same(peer.reported('missed'), [])
    }
  })

  t.test('events dropped because of maxEventBytes are reported as missed, with their count', async (t) => {
    const cluster = Cluster.formed(4, { maxEventBytes: 2_000 })
    const [one, other, ...rest] = first(cluster)
    one.say('before')
    cluster.run(100)
    for (const peer of [one, ...rest]) cluster.cut(peer, other)
    for (let i = 0; i < 100; i++) one.say('count', String(i))
    cluster.run(300)
    for (const peer of [one, ...rest]) cluster.cut(peer, other, false)
    cluster.run(3_000)
    const heard = other
      .reported('event')
      .filter(({ event }) => event === 'count')
      .map(({ value }) => Number(textOf(value)))
    const missed = other.reported('missed')
    t.ok(heard.length > 0 && heard.length < 20)
    t.same(
      heard,
      heard.map((_, i) => 100 - heard.length + i),
      'the latest events',
    )
    t.same(missed, [{ kind: 'missed', peer: one.name, count: 100 - heard.length }])
    for (const peer of rest) t.equal(peer.reported('event').length, 101)
  })

  t.test('a non-urgent event is sent with the next entry, or after a short delay', async (t) => {
    const cluster = Cluster.formed(3)
    const [one, other] = first(cluster)
    one.gossip.say('patient', bytesOf(''), 20_000, 'may wait', cluster.now)
    one.tick()
    cluster.run(1_200)
    t.same(
      other.reported('event').map(({ event }) => event),
      ['patient'],
    )
    one.gossip.say('patient too', bytesOf(''), 20_000, 'may wait', cluster.now)
    one.set('urgent', '')
    cluster.run(20)
    t.equal(other.reported('event').length, 2)
  })
})

t.test('peers detect when members fail, leave or return', async (t) => {
  t.test('a peer that shuts down is immediately reported as having left, not as failed', async (t) => {
    const cluster = Cluster.formed(10)
    const [one, ...others] = first(cluster)
    one.set('a', '1')
    cluster.run(100)
    one.leave()
    t.ok(cluster.until(allToldOfStop(cluster, one), 1_000) <= 20)
    cluster.run(10_000)
    for (const other of others) {
      t.same(other.reported('peer:stop'), [{ kind: 'peer:stop', peer: one.name, reason: 'left' }])
      t.same(other.gossip.view.peers('dead'), [one.name])
      t.equal(other.gossip.view.peer(one.name)?.state, 'left')
      t.equal(other.get(one, 'a'), '1', 'its keys are still known')
    }
    t.equal(one.gossip.planWake(), Infinity)
  })

  for (const size of [2, 3, 5, 16]) {
    t.test(`a silent peer in a cluster of ${size} is declared dead within three seconds`, async (t) => {
      const cluster = Cluster.formed(size, {}, size)
      const silent = cluster.peers.at(-1) as Peer
      silent.silent = true
      const took = cluster.until(allToldOfStop(cluster, silent), 5_000)
      t.ok(took > 1_000 && took < 3_000, `${took} ms`)
      for (const peer of cluster.peers) {
        if (peer !== silent)
          t.same(peer.reported('peer:stop'), [{ kind: 'peer:stop', peer: silent.name, reason: 'failed' }])
      }
    })
  }

  t.test('a refused connection makes all peers report the failure immediately', async (t) => {
    const cluster = Cluster.formed(12)
    const [, other] = first(cluster)
    other.crash()
    t.ok(cluster.until(allToldOfStop(cluster, other), 1_000) <= 20)
  })

  t.test('heavy packet loss does not cause any peer to be declared dead', async (t) => {
    const cluster = Cluster.formed(8, {}, 11)
    cluster.loss = 0.2
    cluster.run(60_000)
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
  })

  t.test('a suspected peer that responds in time is marked alive, with no peer:stop event', async (t) => {
    const cluster = Cluster.formed(6)
    const [suspect, ...others] = first(cluster)
    const isSuspected = (peer: Peer): boolean => peer.gossip.view.peer(suspect.name)?.state === 'suspect'
    suspect.silent = true
    cluster.until(() => others.some(isSuspected), 5_000)
    t.ok(
      others.every((other) => other.live().includes(suspect.name)),
      'a suspect is treated as alive',
    )
    suspect.silent = false
    t.ok(cluster.until(() => !others.some(isSuspected), 2_000) < 600)
    cluster.run(20_000)
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
    for (const other of others) t.equal(other.gossip.view.peer(suspect.name)?.state, 'alive')
  })

  t.test('two peers that cannot reach each other stay alive while others reach them', async (t) => {
    const cluster = Cluster.formed(6)
    const [one, other] = first(cluster)
    cluster.cut(one, other)
    cluster.run(30_000)
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
    one.set('a', '1')
    t.ok(cluster.until(everybodyKnows(cluster, 'a', '1', one), 5_000) < 3_000)
  })

  t.test('a peer that was declared dead is revived when its heartbeats resume', async (t) => {
    const cluster = Cluster.formed(5)
    const [one, ...others] = first(cluster)
    one.silent = true
    cluster.until(allToldOfStop(cluster, one), 5_000)
    cluster.run(5_000)
    one.silent = false
    t.ok(cluster.until(() => cluster.isWhole(), 10_000) < 5_000)
    for (const other of others) t.equal(other.reported('peer:start').filter(({ peer }) => peer === one.name).length, 2)
  })

  t.test('a stalled peer declares no other peer dead, and rejoins when it resumes', async (t) => {
    const cluster = Cluster.formed(6)
    const [sleeper, ...others] = first(cluster)
    sleeper.stalledUntil = cluster.now + 8_000
    cluster.run(7_000)
    for (const other of others)
      t.same(
        other.reported('peer:stop').map(({ peer }) => peer),
        [sleeper.name],
      )
    cluster.run(5_000)
    t.same(sleeper.reported('peer:stop'), [])
    t.ok(cluster.isWhole())
  })

  t.test('a peer that missed all messages during a stall suspects nobody when it resumes', async (t) => {
    const cluster = Cluster.formed(6)
    const [sleeper, ...others] = first(cluster)
    sleeper.stalledUntil = cluster.now + 2_200
    sleeper.silent = true
    cluster.run(2_199)
    sleeper.silent = false
    for (let ms = 0; ms < 600; ms += 2) {
      cluster.run(2)
      for (const { name } of others) assert.equal(sleeper.gossip.view.peer(name)?.state, 'alive', `${ms} ms after`)
    }
    t.ok(cluster.isWhole())
  })

  t.test("a restart removes the keys of the peer's previous incarnation, and they never reappear", async (t) => {
    const cluster = Cluster.formed(5)
    const [old, ...others] = first(cluster)
    old.set('a', '1')
    old.set('b', '2')
    cluster.run(100)
    old.crash()
    const anew = cluster.again(old).start(2, others.slice(0, 1))
    anew.set('b', '3')
    cluster.until(() => cluster.isWhole() && others.every((other) => other.get(anew, 'b') === '3'), 2_000)
    cluster.run(10_000)
    for (const other of others) {
      t.same(other.keys(anew), ['b'])
      t.same(
        other
          .reported('delete')
          .map(({ key }) => key)
          .sort(),
        ['a', 'b'],
      )
      t.equal(other.gossip.view.peer(anew.name)?.incarnation, 2)
      t.same(
        other
          .reported('peer:new')
          .filter(({ peer }) => peer === anew.name)
          .map(({ incarnation }) => incarnation),
        [1, 2],
      )
      t.equal(other.get(anew, 'b'), '3')
    }
  })

  t.test('a peer that restarts with an outdated incarnation number raises it above its previous one', async (t) => {
    const cluster = Cluster.formed(4)
    const [old, ...others] = first(cluster)
    old.set('a', '1')
    cluster.run(50)
    old.crash()
    cluster.again(old).start(5_000, others.slice(0, 1))
    cluster.until(() => cluster.isWhole(), 3_000)
    const higher = cluster.named(old.name) as Peer
    higher.crash()
    const lower = cluster.again(higher).start(40, others.slice(0, 1))
    lower.set('b', '2')
    cluster.until(() => others.every((other) => other.get(lower, 'b') === '2'), 3_000)
    t.ok(lower.gossip.view.incarnation > 5_000)
    cluster.run(3_000)
    for (const other of others) {
      t.equal(other.gossip.view.peer(lower.name)?.incarnation, lower.gossip.view.incarnation)
      t.same(other.keys(lower), ['b'])
    }
  })

  t.test('a peer that restarts with an outdated incarnation number does not lose its events', async (t) => {
    const cluster = new Cluster()
    const other = cluster.add().start(1)
    const old = cluster.add().start(5_000, [other])
    cluster.run(1_000)
    old.crash()
    const lower = cluster.again(old).start(40, [other])
    lower.say('hello')
    cluster.run(3_000)
    t.ok(lower.gossip.view.incarnation > 5_000)
    t.equal(other.reported('event').length, 1)
  })

  t.test('a forgotten peer is added again if it returns with a lower incarnation', async (t) => {
    for (const [count, identified] of [
      [2, false],
      [30, false],
      [4, true],
    ] as const) {
      const cluster = new Cluster({ forgetAfterMs: 4_000, identified, udp: !identified })
      const add = (i: number): Peer =>
        cluster.add({}, nameOf(i), identified ? new VirtualSignatureProvider(nameOf(i)) : undefined)
      for (let i = 0; i < count; i++) add(i).start(5_000, cluster.peers.slice(0, 1))
      cluster.until(() => cluster.isWhole(), 5_000)
      const old = cluster.peers.pop() as Peer
      const others = [...cluster.peers]
      old.crash()
      cluster.until(() => others.every((other) => other.gossip.view.peer(old.name) === undefined), 12_000)
      const lower = add(count - 1).start(40, others.slice(0, 1))
      lower.set('a', '1')
      cluster.until(() => cluster.isWhole() && others.every((other) => other.get(lower, 'a') === '1'), 10_000)
      t.equal(lower.gossip.view.incarnation, 40, `${count} peers`)
    }
  })

  t.test('late messages do not bring back a lower incarnation of a forgotten peer', async (t) => {
    const cluster = new Cluster({ forgetAfterMs: 4_000 })
    cluster.keepsMessages = true
    const other = cluster.add().start(1)
    const lower = cluster.add().start(40, [other])
    cluster.run(1_000)
    const late = cluster.messages.splice(0)
    lower.crash()
    const higher = cluster.again(lower).start(5_000, [other])
    cluster.run(1_000)
    higher.crash()
    cluster.until(() => other.toldAt('peer:forgotten', higher) !== undefined, 12_000)
    for (const { via, bytes } of [...late, ...late]) {
      other.receive(bytes, via, lower.name)
      cluster.run(50)
    }
    t.strictSame(
      other.reported('peer:new').map(({ incarnation }) => incarnation),
      [40, 5_000],
    )
  })

  t.test('dead peers are forgotten on time, and do not reappear if peers forget them at different times', async (t) => {
    const cluster = Cluster.formed(6, { forgetAfterMs: 4_000 })
    const [one, ...others] = first(cluster)
    one.set('a', '1')
    one.silent = true
    cluster.until(() => others.every((other) => other.toldAt('peer:forgotten', one) !== undefined), 12_000)
    cluster.run(30_000)
    for (const other of others) {
      t.equal(other.reported('peer:forgotten').length, 1)
      t.equal(other.reported('peer:new').filter(({ peer }) => peer === one.name).length, 1)
      t.same(other.gossip.view.peers('dead'), [])
      t.equal(other.gossip.view.peer(one.name), undefined)
      t.same(other.keys(one), [])
    }
  })

  t.test('a forgotten peer that is alive is added again', async () => {
    const cluster = Cluster.formed(4, { forgetAfterMs: 4_000 })
    const [one, other, ...rest] = first(cluster)
    const others = [other, ...rest]
    one.set('a', '1')
    one.silent = true
    cluster.run(20_000)
    one.silent = false
    one.gossip.seeds.add(other.name)
    cluster.until(() => cluster.isWhole() && others.every((other) => other.get(one, 'a') === '1'), 10_000)
  })

  t.test('a peer that leaves and starts again keeps its keys, but does not resend its events', async (t) => {
    const cluster = Cluster.formed(3)
    const [one, ...others] = first(cluster)
    one.set('a', '1')
    one.set('timed', '2', 60_000)
    one.say('hello', '', 600_000)
    cluster.run(100)
    one.leave()
    cluster.run(1_000)
    one.set('b', 'while away')
    one.start(2, others.slice(0, 1))
    cluster.until(() => cluster.isWhole() && others.every((other) => other.keys(one).length === 3), 3_000)
    cluster.run(3_000)
    for (const other of others) {
      t.same(other.keys(one), ['a', 'b', 'timed'])
      t.equal(other.reported('event').length, 1)
    }
    t.same(one.live().length, 2)
  })
})

t.test('messages are routed over datagrams or connections', async (t) => {
  t.test('peers fall back to connections while datagrams do not get through', async (t) => {
    const cluster = Cluster.formed(5)
    const [one] = first(cluster)
    const streams = (ms: number): number => {
      const before = cluster.sent.stream
      cluster.run(ms)
      return cluster.sent.stream - before
    }
    const usual = streams(10_000)
    cluster.udp = false
    cluster.run(20_000)
    one.set('a', '1')
    t.ok(cluster.until(everybodyKnows(cluster, 'a', '1', one), 2_000) < 200)
    t.ok(streams(10_000) > 5 * 10, 'heartbeats use connections')
    cluster.udp = true
    cluster.run(60_000)
    t.ok(streams(10_000) <= usual + 5, 'no more than before')
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
  })

  t.test('heartbeats switch from datagrams to the connection when digests get no response', async (t) => {
    const cluster = Cluster.formed(2)
    cluster.run(9_000)
    cluster.udp = false
    // Each write triggers an anti-entropy exchange, and three of these exchanges get no response. Without the writes,
    // the peer would take ten seconds to test whether datagrams get through, by sending an echo request to an observer.
    for (let i = 0; i < 6; i++) {
      cluster.peers[0]!.set('a', `${i}`)
      cluster.run(1_000)
    }
    cluster.keepsMessages = true
    cluster.run(2_000)
    const ways = cluster.messages.filter(({ bytes }) => kindName(bytes) === 'heartbeat').map(({ via }) => via)
    const streams = ways.filter((via) => via === 'stream').length
    t.ok(streams >= 2 * 3 && ways.length - streams <= 3, ways.join())
  })

  t.test('without UDP no datagram is sent', async (t) => {
    const cluster = Cluster.formed(4, { udp: false })
    const [one] = first(cluster)
    one.set('a', '1')
    t.ok(cluster.until(everybodyKnows(cluster, 'a', '1', one), 1_000) <= 20)
    cluster.run(10_000)
    t.equal(cluster.sent.datagram, 0)
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
  })

  t.test('each peer has one connection to each ring neighbor', async (t) => {
    const cluster = Cluster.formed(20, { observers: 3 })
    for (const peer of cluster.peers) {
      t.equal(peer.links.length, 4)
      t.equal(new Set(peer.links).size, 4)
      t.notOk(peer.links.includes(peer.name))
    }
  })

  t.test('an idle cluster sends little more than heartbeats', async (t) => {
    const cluster = Cluster.formed(10)
    const before = { ...cluster.sent }
    cluster.run(10_000)
    const each = (cluster.sent.datagram - before.datagram) / 10 / 10
    t.ok(each < 8 * 2 * 1.1 + 6, `${each} datagrams a second`)
    t.equal(cluster.sent.stream, before.stream)
  })

  t.test('receive() returns false for routine heartbeats, but not for messages with updates', async (t) => {
    const cluster = Cluster.formed(10)
    cluster.run(20_000)
    const [one, two] = first(cluster)
    const idle = (): number => cluster.peers.reduce((sum, peer) => sum + peer.idle, 0)
    const [heartbeats, before] = [cluster.sent.datagram, idle()]
    cluster.run(10_000)
    const share = (idle() - before) / (cluster.sent.datagram - heartbeats)
    t.ok(share > 0.7 && share < 1, `${share} of all messages`)
    one.set('a', '1')
    const reported = two.idle
    cluster.run(5)
    t.equal(two.get(one, 'a'), '1')
    t.equal(two.idle, reported)
  })
})

t.test('size limits and backpressure are enforced', async (t) => {
  const alone = (config = {}): Gossip => {
    const gossip = new Gossip({ ...defaultConfig, ...config }, seededRandom(1))
    gossip.start(nameOf(1), 1, 1_000)
    return gossip
  }

  t.test('a key, value or log that exceeds its size limit is rejected, and nothing changes', async (t) => {
    const gossip = alone({ maxKeyBytes: 10, maxValueBytes: 100, maxStateBytes: 400 })
    const refused = (run: () => unknown): void => {
      t.throws(run, { name: 'TelepathineError', code: 'ERR_TOO_LARGE' })
    }
    refused(() => gossip.set('x'.repeat(11), bytesOf(''), undefined, 1_000))
    refused(() => gossip.set('ääääää', bytesOf(''), undefined, 1_000))
    refused(() => gossip.say('x'.repeat(11), bytesOf(''), 1_000, 'immediate', 1_000))
    refused(() => gossip.set('a', new Uint8Array(101), undefined, 1_000))
    refused(() => gossip.say('a', new Uint8Array(101), 1_000, 'immediate', 1_000))
    gossip.set('äääää', new Uint8Array(90), undefined, 1_000)
    refused(() => gossip.set('b', new Uint8Array(100), undefined, 1_000))
    t.same(gossip.view.keys(nameOf(1), 1_000), ['äääää'])
    gossip.set('äääää', new Uint8Array(95), undefined, 1_000)
    t.equal(gossip.view.get(nameOf(1), 'äääää', 1_000)?.value.length, 95, 'a replaced value frees its room')
  })

  t.test('set() returns false above sendBudgetBytes, and a drain event follows', async (t) => {
    const cluster = Cluster.formed(3, { sendBudgetBytes: 10_000 })
    const [one, other] = first(cluster)
    let count = 0
    while (one.gossip.set(`k${count}`, new Uint8Array(1_000), undefined, cluster.now)) count++
    t.ok(count >= 8 && count < 10)
    t.same(one.reported('drain'), [])
    one.tick()
    cluster.run(20)
    t.equal(one.reported('drain').length, 1)
    t.equal(other.keys(one).length, count + 1, 'updates above the budget are sent too')
    t.ok(one.set('small', ''))
    cluster.run(1_000)
    t.equal(one.reported('drain').length, 1)
  })

  t.test('set() and say() throw at maxBacklogBytes, and set() works again after the backlog drains', async (t) => {
    const cluster = Cluster.formed(3, { sendBudgetBytes: 10_000, maxBacklogBytes: 20_000 })
    const [one, other] = first(cluster)
    const fill = (): void => {
      for (let i = 0; i < 30; i++) one.gossip.set(`k${i}`, new Uint8Array(1_000), undefined, cluster.now)
    }
    t.throws(fill, { code: 'ERR_OVERLOAD' })
    t.throws(() => one.gossip.say('e', bytesOf(''), 1_000, 'immediate', cluster.now), { code: 'ERR_OVERLOAD' })
    const count = one.keys(one).length
    t.ok(count < 21)
    one.tick()
    cluster.run(50)
    t.equal(one.reported('drain').length, 1)
    t.equal(other.keys(one).length, count)
    t.ok(one.set('again', ''))
  })

  t.test('a lone peer never builds up a send backlog', async (t) => {
    const gossip = alone({ sendBudgetBytes: 1_000, maxBacklogBytes: 2_000 })
    for (let i = 0; i < 100; i++) t.ok(gossip.set(`k${i}`, new Uint8Array(100), undefined, 1_000))
    t.equal(gossip.view.stats.pendingBytes, 0)
  })

  t.test('large values reach all peers over slow links without any peer being declared dead', async (t) => {
    const cluster = Cluster.formed(6)
    const [one, ...others] = first(cluster)
    cluster.streamBytesPerMs = 1_000
    for (let i = 0; i < 20; i++) one.gossip.set(`k${i}`, new Uint8Array(100_000), undefined, cluster.now)
    one.tick()
    one.set('small', 'x')
    t.ok(cluster.until(() => others.every((other) => other.keys(one).length === 21), 30_000) < 15_000)
    for (const peer of cluster.peers) t.same(peer.reported('peer:stop'), [])
  })
})

long('invalid messages are rejected', async (t) => {
  t.test('on authenticated connections, a peer cannot impersonate another', async (t) => {
    const cluster = new Cluster({ identified: true, udp: false })
    for (let i = 0; i < 3; i++) cluster.add().start(1, cluster.peers.slice(0, 1))
    cluster.run(2_000)
    const [one, two, three] = first(cluster)
    t.same(one.reported('rejected'), [], 'honest peers are accepted')
    t.same(one.live(), [two.name, three!.name].sort())
    cluster.keepsMessages = true
    two.set('key', 'value')
    cluster.run(1_000)
    cluster.keepsMessages = false
    for (const { bytes } of cluster.messages) one.receive(bytes, 'stream', three!.name)
    const reasons = new Set(one.reported('rejected').map(({ from, reason }) => `${from}: ${reason}`))
    t.same(reasons, new Set([one, two].map(({ name }) => `${three!.name}: claims to be ${name}`)))
  })

  t.test('messages from other clusters are dropped and reported', async (t) => {
    const cluster = Cluster.formed(2)
    const [one] = first(cluster)
    const foreign = cluster.add({ cluster: 'another' }).start(1, [one])
    cluster.run(5_000)
    t.same(foreign.gossip.view.peers('all'), [])
    t.equal(one.live().length, 1)
    t.same(one.reported('rejected')[0], {
      kind: 'rejected',
      from: foreign.name,
      reason: 'another cluster',
      code: 'cluster',
    })
    t.equal(one.gossip.view.stats.rejected, one.reported('rejected').length)
  })

  t.test('a peer knows at most maxPeers others', async (t) => {
    const cluster = new Cluster({ maxPeers: 3 })
    for (let i = 0; i < 8; i++) cluster.add().start(1, cluster.peers.slice(0, 1))
    cluster.run(10_000)
    for (const peer of cluster.peers) t.ok(peer.gossip.view.peers('all').length <= 3)
  })

  t.test('malformed messages are dropped and do not trigger a flood of responses', async (t) => {
    const cluster = new Cluster(
      { maxEventBytes: 10_000, tombstoneGraceMs: 1_000, maxStateBytes: 100_000, maxPeers: 50 },
      9,
    )
    cluster.keepsMessages = true
    for (let i = 0; i < 5; i++) cluster.add().start(1, cluster.peers.slice(0, 1))
    const [one, other] = first(cluster)
    for (let i = 0; i < 40; i++) {
      one.set(`k${i % 7}`, 'x'.repeat(i * 10), i % 3 === 0 ? 200 : undefined)
      other.say(`e${i % 3}`, 'y'.repeat(i))
      if (i % 5 === 0) one.delete(`k${i % 7}`)
      cluster.run(60)
    }
    cluster.peers[4]?.leave()
    cluster.run(5_000)
    cluster.keepsMessages = false

    const victim = cluster.add().start(1)
    const random = seededRandom(Number(process.env['FC_SEED'] ?? 4))
    const { messages } = cluster
    let [fed, sent, largest] = [0, 0, 0]
    const notices: Notice[] = []
    for (let round = 0; round < 20_000; round++) {
      const message = messages[random.below(messages.length)] as (typeof messages)[number]
      const other = messages[random.below(messages.length)] as (typeof messages)[number]
      const hostile = mutated(bodyOf(message), bodyOf(other), random)
      if (random.below(2) === 0) victim.gossip.receive(hostile, 'stream', '6.6.6.6:666', cluster.now)
      else victim.gossip.receive(sealed(hostile), 'datagram', '6.6.6.6:666', cluster.now)
      if (round % 10 === 0) victim.gossip.tick((cluster.now += random.below(40)))
      fed += hostile.length
      const effects = victim.gossip.takeEffects()
      for (const { via, parts } of effects.sends) {
        const length = parts.reduce((sum, part) => sum + part.length, 0)
        if (via === 'datagram') assert.ok(length <= defaultConfig.maxDatagramBytes)
        sent += length
        largest = Math.max(largest, length)
      }
      for (const notice of effects.notices) notices.push(notice)
    }
    t.ok(victim.gossip.view.stats.rejected > 5_000, `${victim.gossip.view.stats.rejected} of 20,000 were rejected`)
    t.ok(victim.gossip.view.stats.rejected < 20_000, 'some mutations stay valid')
    t.ok(victim.gossip.view.peers('all').length <= 50)
    t.ok(sent < 20 * fed, `${sent} bytes went out for ${fed}`)
    t.ok(largest < 1 << 20, `${largest} bytes in one message`)
    t.ok(
      notices.every((notice) => !('peer' in notice) || notice.peer !== victim.name),
      'no message changes the own log',
    )
    victim.gossip.set('mine', bytesOf('still'), undefined, cluster.now)
    t.equal(textOf(victim.gossip.view.get(victim.name, 'mine', cluster.now)?.value as Uint8Array), 'still')
    t.same(victim.gossip.view.keys(victim.name, cluster.now), ['mine'])
  })

  t.test('a peer that received malformed messages still sends valid ones', async (t) => {
    const cluster = Cluster.formed(4)
    const [one, ...others] = first(cluster)
    const recorder = new Cluster({}, 2)
    recorder.keepsMessages = true
    for (let i = 0; i < 3; i++) recorder.add({}, nameOf(100 + i)).start(1, recorder.peers.slice(0, 1))
    recorder.run(3_000)
    const random = seededRandom(Number(process.env['FC_SEED'] ?? 6))
    for (let round = 0; round < 3_000; round++) {
      const message = recorder.messages[random.below(recorder.messages.length)] as (typeof recorder.messages)[number]
      one.receive(sealed(mutated(bodyOf(message), bodyOf(message), random)), 'datagram', '6.6.6.6:666')
    }
    cluster.run(1_000)
    one.set('a', '1')
    cluster.until(() => others.every((other) => other.get(one, 'a') === '1'), 5_000)
    // A mutated announcement is still a valid message, but can make its owner look too old.
    const rejections = others.flatMap((other) => other.reported('rejected'))
    t.same(
      rejections.filter(({ code, from }) => code !== 'cluster:release' || from === one.name),
      [],
    )
  })
})

t.test('a stopped peer ignores input, and leave() throws ERR_STOPPED', async (t) => {
  const gossip = new Gossip(defaultConfig, seededRandom(1))
  gossip.receive(Uint8Array.of(1, 2, 3), 'datagram', 'a:1', 1_000)
  gossip.tick(1_000)
  gossip.connections.linkDown('a:1', 'refused', 1_000)
  gossip.connections.backlog('a:1', 10, 1_000)
  gossip.exchange(1_000)
  t.same(gossip.takeEffects(), { sends: [], notices: [], links: undefined, drops: [] })
  t.same(
    [gossip.planWake(), gossip.view.name, gossip.view.incarnation, gossip.view.peers('all')],
    [Infinity, '', 0, []],
  )
  t.throws(() => gossip.leave(1_000), { code: 'ERR_STOPPED' })
})

long('the same random seed produces the same messages', async (t) => {
  const trace = (seed: number): string => {
    const cluster = Cluster.formed(6, {}, seed)
    cluster.keepsMessages = true
    cluster.loss = 0.1
    const [one, other] = first(cluster)
    for (let i = 0; i < 20; i++) {
      one.set(`k${i}`, 'x', i % 2 === 0 ? 300 : undefined)
      other.say('e', String(i))
      cluster.run(100)
    }
    other.silent = true
    cluster.run(5_000)
    return cluster.messages.map(({ via, bytes }) => `${via} ${Buffer.from(bytes).toString('base64')}`).join('\n')
  }
  t.ok(trace(1) === trace(1))
  t.notOk(trace(1) === trace(2))
})

/** Returns a message without its datagram checksum. */
const bodyOf = ({ via, bytes }: { readonly via: 'datagram' | 'stream'; readonly bytes: Uint8Array }): Uint8Array =>
  via === 'datagram' ? bytes.subarray(0, -4) : bytes

/** Appends a valid datagram checksum to a message. */
const sealed = (body: Uint8Array): Uint8Array => {
  const bytes = new Uint8Array(body.length + 4)
  bytes.set(body)
  new DataView(bytes.buffer).setUint32(body.length, updateChecksum(initialChecksum, body))
  return bytes
}

/** Corrupts a message by changing bytes, truncating it, repeating part of it, or splicing in another message. */
function mutated(bytes: Uint8Array, other: Uint8Array, random: ReturnType<typeof seededRandom>): Uint8Array {
  const copy = bytes.slice()
  // Most mutations leave the header intact, because otherwise the body would never be parsed.
  const from = random.below(10) === 0 ? 0 : Math.min(11, copy.length - 1)
  const at = from + random.below(copy.length - from)
  switch (random.below(5)) {
    case 0:
      copy[at] = random.below(256)
      return copy
    case 1:
      for (let i = 0; i < 4; i++)
        copy[from + random.below(copy.length - from)] = [0, 0x7f, 0x80, 0xff][random.below(4)] as number
      return copy
    case 2:
      return copy.subarray(0, at)
    case 3:
      return new Uint8Array(Buffer.concat([copy.subarray(0, at), other.subarray(random.below(other.length))]))
    default:
      return new Uint8Array(Buffer.concat([copy.subarray(0, at), copy.subarray(Math.max(from, at - random.below(40)))]))
  }
}

t.test('the Gossip class has at most 32 public members, and duplicates none from its sub-interfaces', async (t) => {
  const membersOf = (object: object): string[] =>
    [...Object.keys(object), ...Object.getOwnPropertyNames(Object.getPrototypeOf(object))].filter(
      (name) => name !== 'constructor',
    )
  const gossip = new Gossip(defaultConfig, seededRandom(1))
  const own = membersOf(gossip)
  t.ok(own.length <= 32, `${own.length}: ${own.join(', ')}`)
  const ofDoors = [gossip.view, gossip.seeds, gossip.connections].flatMap(membersOf)
  t.strictSame(
    ofDoors.filter((name) => own.includes(name)),
    [],
  )
})
