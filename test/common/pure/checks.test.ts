import t from 'tap'
import { copyBytes, writeText } from '../../../lib/gossip/wire/bytes.js'
import { checkAfterChange } from '../../../lib/common/pure/checks.js'
import { Entry, Kind } from '../../../lib/gossip/state/entry.js'
import { EventLog } from '../../../lib/gossip/state/event-log.js'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { KeyTable } from '../../../lib/gossip/state/key-table.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { MemberIndex } from '../../../lib/gossip/membership/member-index.js'
import { Gossip } from '../../../lib/gossip/gossip.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { SerialTable } from '../../../lib/work/wire/serials.js'
import { overrideChecks } from '../../fixtures/checks.js'

const owner = { expire() {} }
const value = Uint8Array.of(1, 2, 3)

/** Returns the total number of items that self-checks visit while a table grows by one item per change. */
function checkedItems(changes: number): number {
  let size = 0
  let items = 0
  const check = (): number => {
    items += size
    return size
  }
  const table = { changesUntilCheck: 0, check }
  while (++size <= changes) checkAfterChange(table)
  return items
}

t.test('table self-checks take amortized constant time per change', async (t) => {
  overrideChecks(t, true)
  const items = checkedItems(10_000)
  t.ok(items >= 5_000 && items <= 20_000, `${items} items`)
})

t.test('tables are not checked outside self-check mode', async (t) => {
  overrideChecks(t, false)
  t.equal(checkedItems(10_000), 0)
})

/**
 * For each invariant, a function that creates a data structure and corrupts it. It returns a function that makes a
 * valid change, which triggers the self-check.
 */
const damages: Record<string, () => (i: number) => unknown> = {
  'the versions of a log rise': () => {
    const table = new KeyTable(new Expiry(), owner, 1, false)
    const put = (version: number): void => table.put(new Entry(Kind.set, `k${version}`, version, Infinity), value, 0, 3)
    put(1_000)
    return (i) => put(i)
  },
  'a chunk counts its values': () => {
    const table = new KeyTable(new Expiry(), owner, 1, false)
    const entry = new Entry(Kind.set, 'first', 1, Infinity)
    table.put(entry, value, 0, 3)
    if (entry.chunk !== undefined) entry.chunk.live++
    return (i) => table.put(new Entry(Kind.set, `k${i}`, i + 1, Infinity), value, 0, 3)
  },
  'a log counts its events': () => {
    const log = new EventLog()
    log.bytes++
    return (i) => log.append(new Entry(Kind.event, 'e', i, 1_000), value, 0, 3)
  },
  'the timers of a bucket form a ring': () => {
    const expiry = new Expiry()
    const timer = expiry.add(owner, 1)
    Object.assign(timer, { previousInBucket: timer })
    return (i) => expiry.add(owner, i)
  },
  'each member is found by its hash': () => {
    const memberIndex = new MemberIndex()
    const member = new Member(getIdentity('10.0.0.1:1', 1))
    memberIndex.add(member)
    Object.assign(member, { identity: getIdentity('10.0.0.2:1', 1) })
    const other = new Member(getIdentity('10.0.0.3:1', 1))
    return (i) => (i % 2 === 1 ? memberIndex.add(other) : memberIndex.remove(other))
  },
  'a table counts its values': () => {
    const gossip = new Gossip(defaultConfig, seededRandom(1))
    const table = gossip.tables.open('M', 'map')
    table.size++
    return (i) => gossip.share(table, `k${i}`, Uint8Array.of(0, 0, 0, 0, 0, 0, 1, 0, 1), undefined, 0)
  },
  'each item is found by its serial': () => {
    const table = new SerialTable()
    const item = { serial: 0 }
    table.add(item)
    item.serial = 1
    const other = { serial: 2 }
    return (i) => (i % 2 === 1 ? table.add(other) : table.delete(other))
  },
}

for (const [invariant, damage] of Object.entries(damages)) {
  t.test(`self-checks detect a violation of the invariant: ${invariant}`, async (t) => {
    overrideChecks(t, true)
    const change = damage()
    t.throws(
      () => {
        for (let i = 1; i <= 200; i++) change(i)
      },
      { message: new RegExp(`broken invariant: ${invariant}`) },
    )
  })
}

t.test('out-of-bounds copies and writes throw even outside self-check mode', async (t) => {
  overrideChecks(t, false)
  t.throws(() => copyBytes(value, 0, 3, new Uint8Array(4), 2), /broken invariant/)
  t.throws(() => copyBytes(value, 0, 4, new Uint8Array(4), 0), /broken invariant/)
  t.throws(() => writeText('éé', new Uint8Array(3), 0), /broken invariant/)
})

t.test('timers stay consistent when an expiry callback cancels other timers, including due ones', async (t) => {
  overrideChecks(t, true)
  const expiry = new Expiry()
  const cancelling = { expire: () => timers.forEach((timer) => expiry.cancel(timer)) }
  const timers = [1, 1, 1, 100, 100].map((deadline) => expiry.add(cancelling, deadline))
  expiry.run(50)
  t.doesNotThrow(() => expiry.check())
})
