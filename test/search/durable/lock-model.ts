/** Checks the history of locks and leaders. */
import type { DurableHistory, Execution } from './history.js'
import { faultFreeMs } from './operator.js'
import type { World } from './plan.js'
import type { Check } from './rules.js'

export function checkLocks({ leads }: World, history: DurableHistory, check: Check): void {
  const latest = new Map<Execution['subject'], Execution>()
  for (const hold of history.lockHolds) {
    const { subject: name, from, count: token } = hold
    const before = latest.get(name)
    latest.set(name, hold)
    if (before === undefined) continue
    check('lock', before.to <= from, from, () => `${name} has two holders`)
    check('lock', before.count < token, from, () => `the token of ${name} went from ${before.count} to ${token}`)
  }
  if (!leads) return
  const hasLeader = (latest.get('leader')?.from ?? 0) > history.endedAt - faultFreeMs
  check('leader', hasLeader, history.endedAt, () => `no leader has begun in the last ${faultFreeMs} ms`)
}
