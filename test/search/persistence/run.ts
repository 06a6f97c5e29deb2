import { inspect } from 'node:util'
import { FindingCollector, type RuleFinding } from '../findings.js'
import { applyGlobalSettings, takeThresholdCounts } from '../prepare.js'
import type { Tally } from '../tally.js'
import { PersistenceOperator } from './operator.js'
import type { Plan } from './plan.js'
import type { Rule } from './rules.js'

export interface PersistenceOutcome {
  readonly findings: readonly RuleFinding<Rule>[]
  readonly tally: Tally
  readonly history: { lines(): readonly string[] }
}

/**
 * Runs a plan, stopping at the first rule violation. A plan changes the library's global `thresholds`, so a process can
 * only run one plan at a time.
 */
export async function run({ world, steps }: Plan): Promise<PersistenceOutcome> {
  const findings = new FindingCollector<Rule>(0)
  const { tally, check } = findings
  const operator = new PersistenceOperator(world, findings)
  const crashed = (error: unknown): void => check('errors', false, operator.time.nowMs, () => inspect(error))
  const restore = applyGlobalSettings(world, crashed)
  try {
    for (const step of [...steps, { op: 'settle' } as const]) {
      tally.addAll('steps', { [step.op]: 1 })
      await operator.perform(step)
      if (findings.all().length > 0) break
    }
  } catch (error) {
    crashed(error)
  } finally {
    await operator.perform({ op: 'downtime', ms: 0 }).finally(restore)
  }
  const crossed = Object.entries(takeThresholdCounts()).filter(([name]) => name in world.thresholds)
  tally.addAll('thresholds', Object.fromEntries(crossed))
  return { findings: findings.all(), tally, history: { lines: () => operator.lines } }
}
