import t from 'tap'
import { type LockRequester, LockTable } from '../../../lib/queue/embedded/lock-table.js'
import { UndoableTable } from '../fixtures/undoable.js'

function tableWith(...processes: readonly string[]) {
  const memory = new UndoableTable()
  for (const process of processes) memory.put(['life', process], true)
  return { memory, locks: new LockTable(memory) }
}

const [a, b, c]: LockRequester[] = [
  { process: 'p', id: 1 },
  { process: 'q', id: 1 },
  { process: 'p', id: 2 },
]

t.test('grants a lock in request order, with increasing fencing tokens', async (t) => {
  const { locks } = tableWith('p', 'q')
  const turns = [a, b, c].map((user) => locks.request('x', user as LockRequester))
  t.strictSame(locks.grantNext('x', 100), a)
  t.equal(locks.grantNext('x', 100), undefined, 'it is held')
  t.equal(locks.token('x', a as LockRequester), 100)
  t.equal(locks.token('x', b as LockRequester), undefined)
  t.strictSame(locks.release('x', a as LockRequester, turns[0] as number, 50), b, 'the clock was set back')
  t.equal(locks.token('x', b as LockRequester), 101)
  t.strictSame(locks.release('x', b as LockRequester, turns[1] as number, 200), c)
  t.equal(locks.token('x', c as LockRequester), 200)
})

t.test('a cancelled lock request is never granted', async (t) => {
  const { locks, memory } = tableWith('p', 'q')
  const [first = 0, second = 0] = [a, b].map((user) => locks.request('x', user as LockRequester))
  locks.grantNext('x', 1)
  t.equal(locks.release('x', b as LockRequester, second, 1), undefined)
  t.equal(locks.release('x', a as LockRequester, first, 1), undefined)
  t.strictSame(
    memory.copy().map(({ key }) => key[0]),
    ['life', 'life', 'token', 'turns'],
    'nothing is left of it',
  )
})

t.test("passes a dead process's lock to the next waiting process that is alive", async (t) => {
  const { locks, memory } = tableWith('p', 'q', 'r')
  for (const user of [a, { process: 'r', id: 1 }, b]) locks.request('x', user as LockRequester)
  locks.grantNext('x', 5)
  t.strictSame(locks.findOrphanedLocks(), [])
  for (const process of ['p', 'r']) memory.remove(['life', process])
  t.strictSame(locks.findOrphanedLocks(), ['x'])
  t.strictSame(locks.grantNext('x', 5), b)
  t.equal(locks.token('x', b as LockRequester), 6)
})

t.test("rejects a lock request if the lock's record was written by a later release", async (t) => {
  const { locks, memory } = tableWith('p')
  memory.put(['lock', 'x'], [2, 'what came later'])
  t.throws(() => locks.request('x', a as LockRequester), { code: 'ERR_QUEUE', message: /later release/ })
  t.equal(memory.get(['turns']), undefined)
})
