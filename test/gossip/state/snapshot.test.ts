import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { Entry, Kind } from '../../../lib/gossip/state/entry.js'
import { needsResync } from '../../../lib/gossip/state/resync.js'
import { Snapshot } from '../../../lib/gossip/state/snapshot.js'
import { createChunk } from '../../../lib/gossip/state/value-heap.js'
import { Writer } from '../../../lib/gossip/wire/bytes.js'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { assertProperty } from '../../fixtures/holds.js'
import { nameOf } from '../fixtures/members.js'
import { graceMs, Holder, Owner, stepMs } from '../fixtures/relay.js'

/** The owner of a log, and three replicas that copy it from the owner and from each other. */
class Replicas {
  now = 1_600
  readonly owner: Owner
  readonly all: Holder[]
  /** The owner's values at each version. */
  readonly states = new Map<number, Record<string, string>>()

  constructor(isSigned = false) {
    const provider = (i: number) => (isSigned ? new VirtualSignatureProvider(nameOf(i)) : undefined)
    this.owner = new Owner({}, provider(0))
    this.all = [this.owner, ...[1, 2, 3].map((i) => new Holder(i, {}, provider(i)))]
    this.set('first')
    for (const i of [1, 2, 3]) this.send(0, i, Infinity)
  }

  set(...keys: string[]): void {
    for (const key of keys) this.#write(Kind.set, key, `${this.owner.position.max}`.padEnd(60), Infinity)
  }

  delete(key: string): void {
    if (this.owner.has(key, this.now)) this.#write(Kind.tombstone, key, '', this.now + graceMs)
  }

  #write(kind: Kind, key: string, value: string, deadline: number): void {
    this.owner.write(kind, key, value, deadline, this.now)
    this.states.set(this.owner.position.max, this.valuesAt(0))
  }

  wait(steps: number): void {
    for (let i = 0; i < steps; i++) {
      this.now += stepMs
      for (const { home } of this.all) home.expire(this.now)
    }
  }

  valuesAt(i: number): Record<string, string> {
    return Object.fromEntries([...this.all[i]!.visible(this.now)].map(([key, { value }]) => [key, value]))
  }

  /** Sends one section of at least one entry, and returns whether there was one. */
  send(from: number, to: number, bytes: number, how: 'delta' | 'snapshot' | 'lost' = 'delta'): boolean {
    const [sender, receiver] = [this.all[from]!, this.all[to]!]
    const { max, gc } = receiver.position
    if (sender.owner === undefined || max >= sender.position.max) return false
    const after = needsResync(sender.owner, max, gc) ? 0 : max
    const snapshot = how === 'delta' ? undefined : sender.space!.snapshots.open(receiver.name, after, this.now)
    if (snapshot?.isFrozen === false) return false
    const writer = new Writer()
    sender.sections.write(writer, sender.owner, after, bytes, 'atLeastOne', this.now, undefined, snapshot)
    sender.sections.end(writer)
    if (how !== 'lost') receiver.take(writer.take(), this.now, sender.name)
    return true
  }
}

t.test('a snapshot delivers a key that is rewritten before every message, but deltas do not', async (t) => {
  for (const how of ['delta', 'snapshot'] as const) {
    const log = new Replicas()
    log.set('a', 'b', 'hot')
    const before = log.valuesAt(0)
    for (let i = 0; i < 3; i++) {
      log.send(0, 1, 0, how)
      log.set(`filler ${i}`, 'hot')
    }
    if (how === 'snapshot') t.strictSame(log.valuesAt(1), before)
    else t.notOk('hot' in log.valuesAt(1))
    t.equal(log.all[1]!.space!.isConsistent, how === 'snapshot')
  }
})

t.test('a replica that copied from a lagging relay is not consistent at the end of an older one', async (t) => {
  const log = new Replicas()
  log.set('hot', 'a', 'b')
  log.send(0, 1, Infinity)
  log.set('hot')
  log.send(0, 2, 0)
  log.send(2, 3, Infinity)
  log.send(1, 3, Infinity)
  t.strictSame(Object.keys(log.valuesAt(3)), ['first', 'a', 'b'])
  t.strictSame([log.all[3]!.position, log.all[3]!.space!.isConsistent], [log.all[1]!.position, false])
})

t.test('a lagging relay freezes its snapshot when it has every key, even if it then falls behind again', async (t) => {
  const log = new Replicas()
  log.set('a', 'b', 'hot')
  const before = log.valuesAt(0)
  log.send(0, 1, 0)
  t.notOk(log.send(1, 2, Infinity, 'snapshot'))
  log.send(0, 1, Infinity)
  log.set('a', 'b', 'hot')
  log.send(0, 1, 0)
  log.send(1, 2, Infinity, 'snapshot')
  t.strictSame([log.valuesAt(2), log.all[2]!.space!.isConsistent], [before, true])
})

t.test('a snapshot does not bring back a key whose tombstone has been collected', async (t) => {
  const log = new Replicas()
  log.set('a', 'deleted')
  const open = (): Snapshot => log.owner.space!.snapshots.open(log.all[1]!.name, 0, log.now)
  open()
  log.delete('deleted')
  for (let i = 0; i < 2; i++) {
    log.wait(graceMs / stepMs - 1)
    open()
  }
  while (log.send(0, 1, Infinity, 'snapshot'));
  t.strictSame(Object.keys(log.valuesAt(1)), ['first', 'a'])
})

t.test('a snapshot is discarded if its reader stops using it', async (t) => {
  const log = new Replicas()
  log.set('a', 'b')
  const open = (): Snapshot => log.owner.space!.snapshots.open('reader', 2, log.now)
  const first = open()
  log.wait(graceMs / stepMs - 1)
  t.equal(open(), first)
  log.wait(graceMs / stepMs + 1)
  t.not(open(), first)
})

t.test('a kept value does not keep its whole chunk in memory', async (t) => {
  const entry = Object.assign(new Entry(Kind.set, 'k', 1, Infinity), { offset: 100, length: 3 })
  entry.chunk = createChunk(new Uint8Array(65_536).fill(7, 100, 103), false)
  Object.assign(new Snapshot(0), { version: 1 }).keep(entry)
  t.strictSame([entry.offset, [...new Uint8Array(entry.chunk.buffer)]], [0, [7, 7, 7]])
})

const key = fc.nat(11).map((n) => `k${n}`)
const how = fc.constantFrom('delta', 'snapshot', 'snapshot', 'snapshot', 'lost')
const step = fc.oneof(
  { weight: 6, arbitrary: fc.record({ set: fc.array(key, { minLength: 1, maxLength: 6 }) }) },
  { weight: 1, arbitrary: fc.record({ delete: key }) },
  { weight: 1, arbitrary: fc.record({ wait: fc.nat(12) }) },
  {
    weight: 16,
    arbitrary: fc.record({ from: fc.nat(3), to: fc.integer({ min: 1, max: 3 }), bytes: fc.nat(500), how }),
  },
)

for (const isSigned of [false, true]) {
  t.test(
    `a consistent replica has the owner's values of its version, ${isSigned ? 'signed' : 'unsigned'}`,
    async (t) => {
      let behindAndConsistent = 0
      const check = (log: Replicas, i: number): void => {
        const { space, position } = log.all[i]!
        if (!space!.isConsistent) return
        if (position.max < log.owner.position.max) behindAndConsistent++
        // Keys that a resync didn't confirm are removed in the background.
        while (!log.all[i]!.home.expiry.slices.isIdle) log.all[i]!.home.expiry.slices.run()
        assert.deepEqual(log.valuesAt(i), log.states.get(position.max))
      }
      assertProperty(
        fc.property(fc.array(step, { minLength: 60, maxLength: 200 }), (steps) => {
          const log = new Replicas(isSigned)
          for (const each of steps) {
            if ('set' in each) log.set(...each.set)
            else if ('delete' in each) log.delete(each.delete)
            else if ('wait' in each) log.wait(each.wait)
            else if (log.send(each.from, each.to, each.bytes, each.how)) check(log, each.to)
          }
        }),
        100,
      )
      t.ok(behindAndConsistent > 20, `${behindAndConsistent} checks were of a replica that was behind the owner`)
    },
  )
}
