import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { LivenessState } from '../../../lib/gossip/membership/member-state/liveness-state.js'
import { Malformed, Writer } from '../../../lib/gossip/wire/bytes.js'
import { Kind, type Entry } from '../../../lib/gossip/state/entry.js'
import type { KeyLog } from '../../../lib/gossip/state/key-log.js'
import type { Member } from '../../../lib/gossip/membership/member.js'
import type { Signer } from '../../../lib/gossip/signing/signature-provider.js'
import { thresholds } from '../../../lib/common/pure/thresholds.js'
import { viewValue } from '../../../lib/gossip/state/value-heap.js'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { assertProperty } from '../../fixtures/holds.js'
import { bytesOf, nameOf, textOf } from '../fixtures/members.js'
import { graceMs, Holder, Owner } from '../fixtures/relay.js'
import { long } from '../../fixtures/long.js'

const now = 1_600
const [nameOfOwner, nameOfHostile] = [nameOf(0), nameOf(1)]

/** A signature provider that presents the log owner's certificate, but signs with its own key. */
class Impostor extends VirtualSignatureProvider {
  override signer(): Signer {
    return { ...super.signer(), certificate: bytesOf(nameOfOwner) }
  }
}

/**
 * Four peers: a log's owner, a hostile peer and an honest peer that both replicate the log, and a new peer that knows
 * nobody. If `signed` is true, they all have certificates.
 */
class Scene {
  readonly owner: Owner
  readonly hostile: Holder
  readonly honest: Holder
  readonly newcomer: Holder
  readonly signed: boolean

  constructor(signed: boolean) {
    this.signed = signed
    this.owner = new Owner({}, this.#provider(0))
    const [hostile, honest, newcomer] = [1, 2, 3].map((i) => new Holder(i, {}, this.#provider(i))) as Trio
    Object.assign(this, { hostile, honest, newcomer })
    this.hostile = hostile
    this.honest = honest
    this.newcomer = newcomer
    const { owner } = this
    owner.write(Kind.set, 'colour', 'green', Infinity, now)
    owner.write(Kind.set, 'shape', 'round', Infinity, now)
    owner.write(Kind.set, 'mood', 'merry', now + 100_000, now)
    owner.write(Kind.event, 'bell', 'ding', now + 100_000, now)
    for (const holder of [hostile, honest]) holder.take(owner.delta(0, 10_000, true, now) as Uint8Array, now)
  }

  #provider(i: number): VirtualSignatureProvider | undefined {
    return this.signed ? new VirtualSignatureProvider(nameOf(i)) : undefined
  }

  /** The hostile peer's replica, which the tests tamper with. */
  get loot(): Member & { log: KeyLog } {
    return this.hostile.owner as Member & { log: KeyLog }
  }

  entry(key: string): Entry {
    return this.loot.log.get(key, now) as Entry
  }

  /** Forges additional entries of the owner's log without the owner's signing key, and returns them as a delta. */
  forge(write: (impostor: Owner) => void, incarnation = 1, certificate: 'theirs' | 'own' = 'theirs'): Uint8Array {
    const provider = new (certificate === 'theirs' ? Impostor : VirtualSignatureProvider)(nameOfHostile)
    const impostor = new Owner({}, this.signed ? provider : undefined, incarnation)
    const from = incarnation === 1 ? this.owner.position.max : 0
    for (let i = impostor.position.max; i < from; i++) impostor.write(Kind.set, 'filling', '', Infinity, now)
    write(impostor)
    return impostor.delta(from, 10_000, true, now) as Uint8Array
  }

  /** Returns a delta of the hostile peer's replica after version `from`, with the TTLs that remain at time `at`. */
  passOn(from: number, at = now): Uint8Array {
    return this.hostile.delta(from, 10_000, true, at) as Uint8Array
  }
}

type Trio = [Holder, Holder, Holder]

/** Returns a snapshot of everything that a peer knows about the owner. */
function picture(holder: Holder): unknown {
  const { owner, space } = holder
  return {
    reported: [...holder.reported],
    shown: [...holder.visible(now)],
    position: holder.position,
    identity: owner?.identity.incarnation,
    state: owner?.state,
    events: space?.eventSequence,
    beat: Math.max(0, ...holder.beats.filter(({ name }) => name === nameOfOwner).map(({ beat }) => beat)),
    outbid: holder.sections.higherIncarnation,
  }
}

/** Forged messages that a hostile peer might send to a peer that replicates the log. */
const attacks: Readonly<Record<string, (scene: Scene) => Uint8Array>> = {
  'a value': (scene) => scene.forge((it) => it.write(Kind.set, 'colour', 'red', Infinity, now)),
  'a value by using its own certificate': (scene) =>
    scene.forge((it) => it.write(Kind.set, 'colour', 'red', Infinity, now), 1, 'own'),
  'an event': (scene) => scene.forge((it) => it.write(Kind.event, 'bell', 'dong', now + 9_999, now)),
  'a deletion': (scene) => scene.forge((it) => it.write(Kind.tombstone, 'colour', '', now + 9_999, now)),
  'a leave message': (scene) => scene.forge((it) => it.write(Kind.leave, '', '', now + 9_999, now)),
  'a refutation': (scene) => scene.forge((it) => it.write(Kind.alive, '', 'now', now + 9_999, now)),
  'a new incarnation': (scene) => scene.forge(() => {}, 2),
  'a new incarnation by using its own certificate': (scene) => scene.forge(() => {}, 2, 'own'),
  'a heartbeat': (scene) => {
    scene.loot.beat = 2 ** 40
    return scene.passOn(0)
  },
  'a longer log': (scene) => {
    scene.loot.log.maxVersion = 2 ** 40
    return scene.passOn(0)
  },
  'a higher event count': (scene) => {
    scene.owner.write(Kind.set, 'next', '', Infinity, now)
    scene.hostile.take(scene.owner.delta(5, 10_000, true, now) as Uint8Array, now)
    scene.loot.log.eventSequence = 1_000
    scene.honest.take(scene.owner.delta(5, 10_000, true, now) as Uint8Array, now)
    return scene.passOn(0)
  },
  'the garbage collection of all keys': (scene) => {
    scene.owner.write(Kind.set, 'next', '', Infinity, now)
    scene.hostile.take(scene.owner.delta(5, 10_000, true, now) as Uint8Array, now)
    const { log } = scene.loot
    const write = log.writeRecords.bind(log)
    // Omit all records except the newest. That record's version is encoded as an offset from version 5, so rewrite it
    // as an offset from 0.
    log.writeRecords = (writer, _from, ...rest) => {
      const records = new Writer()
      const to = write(records, 5, ...rest)
      writer.raw(records.take().with(1, to))
      return to
    }
    log.gcVersion = log.maxVersion
    return scene.passOn(0)
  },
  'tombstone collection past the end of the log': (scene) => {
    scene.loot.log.gcVersion = 2 ** 40
    return scene.passOn(0)
  },
  'a value in a relayed entry': (scene) => {
    scene.owner.write(Kind.set, 'next', 'true', Infinity, now)
    scene.hostile.take(scene.owner.delta(5, 10_000, true, now) as Uint8Array, now)
    viewValue(scene.entry('next')).set(bytesOf('lies'))
    return scene.passOn(5)
  },
}

for (const [what, attack] of Object.entries(attacks)) {
  t.test(`a hostile peer cannot forge ${what}`, async (t) => {
    const strike = (signed: boolean): { before: unknown; after: unknown; scene: Scene } => {
      const scene = new Scene(signed)
      const bytes = attack(scene)
      const before = picture(scene.honest)
      try {
        scene.honest.take(bytes, now, nameOfHostile)
      } catch (error) {
        if (!(error instanceof Malformed)) throw error
      }
      return { before, after: picture(scene.honest), scene }
    }
    const plain = strike(false)
    t.notSame(plain.after, plain.before, 'without signatures the attack works')
    const { before, after, scene } = strike(true)
    t.strictSame(after, before)
    const { owner, honest } = scene
    owner.write(Kind.set, 'colour', 'blue', Infinity, now)
    honest.take(owner.deltaFor(honest.position, 10_000, true, now) as Uint8Array, now)
    t.equal(honest.visible(now).get('colour')?.value, 'blue', 'entries from the owner still arrive')
  })
}

t.test('a joining peer does not treat a relayed report that a member left or died as final', async (t) => {
  for (const how of ['left', 'dead'] as const) {
    const scene = new Scene(true)
    LivenessState.raiseHeartbeat(scene.loot, 2 ** 40)
    LivenessState.markStopped(scene.loot, how, now)
    scene.newcomer.take(scene.passOn(0), now, nameOfHostile)
    t.equal(scene.newcomer.owner?.state, 'dead', 'not left, so that a heartbeat can revive it')
    t.equal(scene.newcomer.owner?.beat, 0, 'any heartbeat of its own is newer')
    t.equal(scene.newcomer.visible(now).get('colour')?.value, 'green')
  }
})

t.test('a peer without a trusted certificate is not added', async (t) => {
  const scene = new Scene(true)
  const invented = new Owner({}, new VirtualSignatureProvider(nameOfHostile), 7)
  t.strictSame(
    scene.newcomer.take(invented.delta(0, 10_000, true, now) as Uint8Array, now, nameOfHostile).map((it) => it.member),
    [undefined],
  )
  t.equal(scene.newcomer.owner, undefined)
})

t.test('a relay cannot shorten the TTL of a key that the receiver already has, or extend any TTL', async (t) => {
  const scene = new Scene(true)
  scene.honest.take(scene.passOn(0, now + 100_000), now, nameOfHostile)
  scene.newcomer.take(scene.passOn(0, now + 100_000), now, nameOfHostile)
  t.equal(scene.honest.visible(now).get('mood')?.value, 'merry')
  t.notOk(scene.newcomer.visible(now).has('mood'))
  const late = new Holder(4, {}, new VirtualSignatureProvider(nameOf(4)))
  late.take(scene.passOn(0, now - 10 ** 9), now, nameOfHostile)
  t.equal(late.space?.get('mood', now)?.deadline, now + 100_000, "no longer than the owner's lifetime")
})

t.test('an expired key is relayed with a valid signature until it is garbage-collected', async (t) => {
  const { owner, honest, newcomer } = new Scene(true)
  const later = now + 200_000
  for (const holder of [owner, honest]) holder.home.expire(later)
  newcomer.take(honest.delta(0, 10_000, true, later) as Uint8Array, later, nameOf(2))
  t.strictSame([...newcomer.visible(later).keys()], ['colour', 'shape'])
  t.strictSame(newcomer.position, honest.position)
  owner.write(Kind.set, 'mood', 'sad', Infinity, later)
  newcomer.take(owner.delta(5, 10_000, true, later) as Uint8Array, later)
  t.equal(newcomer.visible(later).get('mood')?.value, 'sad')
  for (const holder of [owner, honest, newcomer]) holder.home.expire(later + 10_000)
  t.equal(honest.space?.sizeOf('mood'), 0)
})

t.test('a peer that missed a garbage-collected tombstone resyncs only with the owner', async (t) => {
  const { owner, hostile, honest } = new Scene(true)
  owner.write(Kind.tombstone, 'colour', '', now + graceMs, now)
  hostile.take(owner.delta(5, 10_000, true, now) as Uint8Array, now)
  const later = now + 10 * graceMs
  for (const holder of [owner, hostile]) holder.home.expire(later)
  t.equal(owner.position.gc, owner.position.max)
  const [outcome] = honest.take(hostile.delta(0, 10_000, true, later) as Uint8Array, later, nameOfHostile)
  t.match(outcome, { gap: true, requiresOwner: true, advanced: false })
  t.equal(honest.visible(later).get('colour')?.value, 'green')
  honest.take(owner.delta(0, 120, true, later) as Uint8Array, later)
  t.ok(honest.space?.isResyncing, 'half of the log')
  const [rest] = honest.take(hostile.delta(1, 10_000, true, later) as Uint8Array, later, nameOfHostile)
  t.match(rest, { requiresOwner: true })
  honest.take(owner.delta(honest.position.max, 10_000, true, later) as Uint8Array, later)
  t.strictSame([...honest.visible(later).keys()], ['shape', 'mood'])
})

t.test('with signed logs, a peer ignores a forged report that it once had a higher incarnation', async (t) => {
  for (const signed of [true, false]) {
    const scene = new Scene(signed)
    const bytes = scene.forge(() => {}, 9, 'own')
    const { owner } = scene
    owner.take(bytes, now, nameOfHostile)
    t.equal(owner.sections.higherIncarnation, signed ? 0 : 9)
  }
  const scene = new Scene(true)
  const later = new Owner({}, new VirtualSignatureProvider(nameOfOwner), 9)
  scene.owner.take(later.delta(0, 10_000, true, now) as Uint8Array, now, nameOfHostile)
  t.equal(scene.owner.sections.higherIncarnation, 9)
})

long('signed entries pass through a chain of relays, however they are batched or split', async () => {
  const write = fc.record({ key: fc.nat(30), what: fc.constantFrom('set', 'delete', 'say', 'timed', 'many') })
  assertProperty(
    fc.property(fc.array(write, { maxLength: 60 }), fc.infiniteStream(fc.nat(9)), (writes, dice) => {
      const owner = new Owner({}, new VirtualSignatureProvider(nameOfOwner))
      const relays = [1, 2, 3].map((i) => new Holder(i, {}, new VirtualSignatureProvider(nameOf(i))))
      const chance = (): number => dice.next().value as number
      const move = (budget: number): void => {
        for (const [i, to] of relays.entries()) {
          const from = i === 0 ? owner : (relays[i - 1] as Holder)
          const bytes = from.deltaFor(to.position, budget, true, now)
          if (bytes !== undefined) to.take(bytes, now, nameOf(i))
        }
      }
      for (const { key, what } of writes) {
        if (what === 'set') owner.write(Kind.set, `k${key}`, `${key}`.repeat(key), Infinity, now)
        else if (what === 'timed') owner.write(Kind.set, `k${key}`, 'timed', now + 99_000, now)
        else if (what === 'say') owner.write(Kind.event, `e${key}`, 'data', now + 99_000, now)
        else if (what === 'many') {
          for (let i = 0; i < 99; i++) owner.write(Kind.set, `m${(key + i) % 120}`, '', Infinity, now)
        } else if (owner.has(`k${key}`, now)) owner.write(Kind.tombstone, `k${key}`, '', now + 99_000, now)
        if (chance() === 0) move(40 + 100 * chance())
      }
      const last = relays[2] as Holder
      for (let rounds = 0; last.position.max < owner.position.max; rounds++) {
        assert.ok(rounds < 20_000)
        move(200 + 100 * chance())
      }
      assert.deepEqual([...last.visible(now)].sort(byKey), [...owner.visible(now)].sort(byKey))
    }),
    40,
  )
})

/**
 * Delivers possibly corrupted bytes to a peer, lets the owner send whatever is missing, and returns the peer's state.
 */
function repaired(
  owner: Owner,
  bytes: Uint8Array,
  holder = new Holder(3, {}, new VirtualSignatureProvider(nameOf(3))),
): unknown {
  try {
    holder.take(bytes, now, nameOfHostile)
  } catch (error) {
    if (!(error instanceof Malformed)) throw error
  }
  const rest = owner.deltaFor(holder.position, 10_000, true, now)
  if (rest !== undefined) holder.take(rest, now)
  // Omit the version up to which tombstones were garbage-collected, because it comes from the sender rather than the
  // owner.
  return { ...(picture(holder) as object), beat: 0, position: holder.position.max }
}

long("flipping any single bit of a signed delta does not change the receiver's state after repair", async () => {
  const { owner } = new Scene(true)
  const bytes = owner.delta(0, 10_000, true, now) as Uint8Array
  const right = repaired(owner, bytes)
  for (let at = 0; at < bytes.length; at++) {
    for (let bit = 1; bit < 256; bit *= 2) {
      const damaged = bytes.slice()
      damaged[at] = (damaged[at] as number) ^ bit
      assert.deepEqual(repaired(owner, damaged), right, `bit ${bit} of byte ${at}`)
    }
  }
})

t.test('a relay cannot change the kind or TTL of an entry', async (t) => {
  // Each case gives an offset from the end of the stored value, and the bits to flip there. The first case turns a
  // suspicion into a death report, and the second turns a TTL of a minute into a year.
  for (const [what, back, change] of [
    ['kind', 4, Kind.suspect ^ Kind.dead],
    ['lifetime', 8, 8],
  ] as const) {
    const { owner, hostile, newcomer } = new Scene(true)
    owner.write(Kind.suspect, '', 'somebody', now + 60_000, now)
    let kept: Entry | undefined
    hostile.home.witness.peerEntry = (_space, entry) => (kept = entry)
    hostile.take(owner.delta(5, 10_000, true, now) as Uint8Array, now)
    const { chunk, offset, length } = kept as unknown as Entry
    const bytes = chunk?.bytes as Uint8Array
    const at = offset + length - back
    bytes[at] = (bytes[at] as number) ^ change
    const reported = hostile.delta(0, 10_000, true, now) as Uint8Array
    t.throws(() => newcomer.take(reported, now, nameOfHostile), { message: /not signed/ }, what)
  }
})

t.test('a signature is not valid for another incarnation, name or cluster', async (t) => {
  /** Behaves as if all peers ran on one host and shared one certificate. */
  class Shared extends VirtualSignatureProvider {
    override trust(certificate: Uint8Array, _name: string): ReturnType<VirtualSignatureProvider['trust']> {
      return super.trust(certificate, textOf(certificate))
    }
  }
  const { owner } = new Scene(true)
  const bytes = owner.delta(0, 10_000, true, now) as Uint8Array
  const reader = (cluster: string): Holder => new Holder(3, { cluster }, new Shared(nameOf(3)))
  const changed = (at: number): Uint8Array => bytes.map((byte, i) => (i === at ? byte ^ 2 : byte))
  const endOfName = 2 + nameOfOwner.length
  const cases: [string, Uint8Array, Holder][] = [
    ['name', changed(endOfName - 1), reader('telepathine')],
    ['incarnation', changed(endOfName), reader('telepathine')],
    ['cluster', bytes, reader('another')],
  ]
  t.equal(reader('telepathine').take(bytes, now, nameOfHostile).length, 1)
  for (const [what, reported, holder] of cases) {
    t.throws(() => holder.take(reported, now, nameOfHostile), { message: /not signed by/ }, what)
  }
})

t.test('a relay cannot claim that tombstones were garbage-collected beyond the last signed version', async (t) => {
  const scene = new Scene(true)
  scene.loot.log.gcVersion = 2 ** 40
  t.throws(() => scene.newcomer.take(scene.passOn(0), now, nameOfHostile), {
    message: /entries beyond the signed version/,
  })
  scene.newcomer.take(scene.owner.delta(0, 10_000, true, now) as Uint8Array, now)
  t.strictSame(scene.newcomer.visible(now), scene.owner.visible(now))
})

t.test('a replica expires a key by its local clock, even if the key has already expired on the owner', async (t) => {
  const { owner, honest } = new Scene(true)
  owner.write(Kind.tombstone, 'colour', '', now + graceMs, now)
  owner.home.expire(now + graceMs + 16)
  honest.take(owner.delta(0, 10_000, true, now + 100_000) as Uint8Array, now)
  t.equal(honest.position.gc, owner.position.gc, 'a resync')
  t.equal(honest.visible(now).get('mood')?.value, 'merry')
  honest.home.expire(now + 200_000)
  t.strictSame(
    honest.reported.filter(({ kind }) => kind === 'expired'),
    [{ kind: 'expired', key: 'mood' }],
  )
})

t.test('one signature covers a batch of entries, and the overhead is about one hash per entry', async (t) => {
  const provider = new VirtualSignatureProvider(nameOfOwner)
  let signatures = 0
  const signer = provider.signer()
  provider.signer = () => ({ ...signer, sign: (statement) => (signatures++, signer.sign(statement)) })
  const owner = new Owner({}, provider)
  const maxBatch = thresholds.maxSignedBatch
  for (let i = 1; i < 4 * maxBatch; i++) owner.write(Kind.set, `k${i}`, 'value', Infinity, now)
  const signed = owner.delta(0, 10 ** 6, true, now) as Uint8Array
  t.equal(signatures, 4)
  const plain = new Owner()
  for (let i = 1; i < 4 * maxBatch; i++) plain.write(Kind.set, `k${i}`, 'value', Infinity, now)
  const overhead = signed.length - (plain.delta(0, 10 ** 6, true, now) as Uint8Array).length
  t.ok(overhead < 18 * 4 * maxBatch, `${overhead / (4 * maxBatch)} bytes for each entry`)
})

function byKey([a]: [string, unknown], [b]: [string, unknown]): number {
  return a < b ? -1 : 1
}
