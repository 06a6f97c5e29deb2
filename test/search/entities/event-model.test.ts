import t from 'tap'
import { GuaranteeExceptions } from './allowances.js'
import { checkEvents } from './event-model.js'
import { EntityHistory, type ReceivedEvent, type Instance } from './history.js'
import type { Method, World } from './plan.js'

const known = {
  refusingMachine: 0,
  waitForLease: false,
  replacedAt: 200,
  lateMethod: 'delete' as Method,
  /** What the listener receives after the first event, starting at 410 ms. */
  later: [3, 'missed'] as ReceivedEvent['id'][],
}

/**
 * Builds and checks a history of four calls to one entity:
 *
 * 1. The owner writes the state, and then its port starts refusing connections.
 * 2. A new owner deletes the state, and the listener misses that event.
 * 3. The old owner runs another call.
 * 4. The new owner writes the state.
 */
function judge(changes: Partial<typeof known>) {
  const { refusingMachine, waitForLease, replacedAt, lateMethod, later } = { ...known, ...changes }
  const history = new EntityHistory()
  const [owner, successor] = [0, replacedAt].map((from, machine): Instance => {
    const by = { machine, from: 0, to: Infinity, leavesAt: Infinity, grace: Infinity, wasKilled: false }
    return { key: 0, by, token: machine, from, to: Infinity }
  })
  history.instances.push(owner, successor)
  history.faults.push({ op: 'refuse', machine: refusingMachine, from: 150, to: 1_000 })
  const call = (instance: Instance, method: Method, saw: number, from: number): void => {
    const [id, to] = [history.calls.length + 1, from + 5]
    const step = { op: 'call', key: 0, method, takesMs: 0, heeds: false, timeout: 1_000 } as const
    const runs = [{ instance, what: id, saw, from, to, abortedAt: Infinity }]
    history.calls.push({ id, step, by: instance.by, runs, from, to, response: { last: saw, isKept: false } })
  }
  call(owner, 'write', 0, 100)
  call(successor, 'delete', 1, 300)
  call(owner, lateMethod, 0, 400)
  call(successor, 'write', 0, 402)
  const heard = [{ at: 110, id: 1 }, ...later.map((id, i) => ({ at: 410 + i, id }))]
  history.listeners.push({ key: 0, by: owner.by, from: 0, to: Infinity, readyAt: 0, heard })

  const allowances = new GuaranteeExceptions({ hasQueue: true, leaseMS: 5_000, waitForLease } as World, history)
  const broken = new Set<string>()
  checkEvents(allowances, (rule, holds) => void (holds || broken.add(rule)))
  return { broken: [...broken], used: [...allowances.usedExceptions] }
}

t.test('a former owner that refuses connections may still emit an event that changes no state', async (t) => {
  t.strictSame(judge({}), { broken: [], used: ['gap:refuse'] })
  t.strictSame(judge({ later: ['missed', 3] }), { broken: [], used: [] }, 'only a run that needs it is counted')
})

const faults: Record<string, Partial<typeof known>> = {
  'the refused connection is to another machine': { refusingMachine: 1 },
  'the hosts wait for leases': { waitForLease: true },
  'the owner has not been replaced yet': { replacedAt: 500 },
  'the event has changed the state': { lateMethod: 'write' },
  'the gap is never reported': { later: [3] },
  'an event from the next owner arrives before the gap is reported': { later: [3, 4, 'missed'] },
}

for (const [fault, changes] of Object.entries(faults)) {
  t.test(`a gap in an entity's events is a violation if ${fault}`, async (t) => {
    t.strictSame(judge(changes).broken, ['gap'])
  })
}
