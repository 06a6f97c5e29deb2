import t from 'tap'
import { Slices } from '../../../lib/common/pure/slices.js'
import { KeyLog } from '../../../lib/gossip/state/key-log.js'
import { TableReplication } from '../../../lib/gossip/tables/replication.js'
import { RecordRetention } from '../../../lib/gossip/tables/retention.js'

/** Adds `tableRecordBytes` of table records to a log at time 0, and returns the time at which they are dropped. */
function droppedAt(tableRecordBytes: number, { isPulled = true, lastAppVersion = 0 } = {}): number {
  const retention = new RecordRetention(new Slices())
  let droppedVersion = 0
  const dropTableRecords = (version: number) => {
    droppedVersion = version
    return [].values()
  }
  const fields = { keyed: { tableRecordBytes }, maxVersion: 1, lastAppVersion, laggedAt: -Infinity, dropTableRecords }
  const log = Object.create(KeyLog.prototype, Object.getOwnPropertyDescriptors(fields)) as KeyLog
  retention.add(log, 0)
  for (let now = 0; now < 60_000; now += 100) {
    if (isPulled) log.laggedAt = now
    retention.tick(now, () => Infinity)
    if (droppedVersion > 0) return now
  }
  return Infinity
}

t.test('a log retains table records for 2 s, or for 30 s while it is being pulled', async (t) => {
  t.equal(droppedAt(1e6, { isPulled: false }), 2_000)
  t.equal(droppedAt(1e6), 30_500)
})

t.test('a pull extends the retention of table records only if they total between 16 KiB and 16 MiB', async (t) => {
  const times = [(16 << 10) - 1, 16 << 10, (16 << 20) - 1, 16 << 20].map((bytes) => droppedAt(bytes))
  t.strictSame(times, [2_000, 30_500, 30_500, 2_000])
})

t.test('a pull does not extend table record retention if a per-peer key or an event follows them', async (t) => {
  t.equal(droppedAt(1e6, { lastAppVersion: 1 }), 2_000)
})

t.test('a lagging reader extends the retention of table records', async (t) => {
  const log = { maxVersion: 5, tableRecordBytes: 1e6, laggedAt: -Infinity, dropTableRecords: () => [].values() }
  const memberList = { self: { log: {} }, getById: () => ({ log }) }
  const store = {
    slices: new Slices(),
    isDirectoryShared: false,
    isExpiring: () => false,
    tick() {},
    enforceBudgets() {},
  }
  const tables = new TableReplication({ store, memberList, config: {}, broadcast: { sentVersion: 0 } } as never, 1)
  tables.onRecordLogged(log as never, 0)
  for (let now = 500; now <= 2_000; now += 500) tables.tick(now)
  tables.onPartnerVersion({ id: 1, max: 4 } as never, 2_000)
  t.equal(log.laggedAt, 2_000)
})
