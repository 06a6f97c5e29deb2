import assert from 'node:assert/strict'
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { RowLog } from '../../../lib/gossip/state/row-log.js'
import { overrideChecks } from '../../fixtures/checks.js'

function rowsOf(next: () => number): number[] {
  const rows = []
  for (let row = next(); row >= 0; row = next()) rows.push(row)
  return rows
}

t.test('each removal moves only a few entries, and reads stay correct during incremental compaction', async (t) => {
  overrideChecks(t, true, { maintenanceRows: 8, minReplacedEntries: 0 })
  const random = seededRandom(1)
  /** Maps each row to its position in the log, in log order. In this test, an entry's version equals its row number. */
  const positions = new Map<number, number>()
  let moves = 0
  let allMoves = 0
  const log = new RowLog((row, position) => {
    moves++
    positions.set(row, position)
  })
  let [version, unconfirmedUntil, visited] = [0, 0, 0]
  let iteration = log.unconfirmed()
  for (let i = 0; i < 20_000; i++) {
    const rows = [...positions.keys()]
    moves = 0
    if (random.below(120) >= rows.length) positions.set(++version, log.append(version, version))
    else {
      const row = rows[random.below(rows.length)] as number
      const position = positions.get(row) as number
      positions.delete(row)
      log.remove(position)
    }
    assert.ok(moves <= 8)
    allMoves += moves
    if (random.below(100) === 0) {
      log.markAllUnconfirmed()
      unconfirmedUntil = version
    }
    const held = [...positions.keys()]
    if (random.below(2) === 0) {
      const row = iteration.next().value as number | undefined
      assert.equal(
        row,
        held.find((each) => each > visited && each <= unconfirmedUntil),
      )
      visited = row ?? 0
      if (row === undefined) iteration = log.unconfirmed()
    }
    const after = version - random.below(200)
    assert.deepEqual(
      rowsOf(log.after(after)),
      held.filter((row) => row > Math.max(after, unconfirmedUntil)),
    )
    log.check(positions.size, (row, position) => assert.equal(positions.get(row), position))
  }
  t.ok(allMoves > 5_000, `${allMoves} moves`)
})
