import { inspect } from 'node:util'
import type { Release } from '../../../simulation/release.js'
import { FindingCollector, type RuleFinding } from '../findings.js'
import { applyGlobalSettings } from '../prepare.js'
import type { Tally } from '../tally.js'
import { CounterOperator } from './operator.js'
import type { Plan } from './plan.js'
import type { Rule } from './rules.js'

export interface CounterOutcome {
  readonly findings: readonly RuleFinding<Rule>[]
  readonly tally: Tally
  readonly history: { lines(): readonly string[] }
}

/** Runs a plan, stopping at the first rule violation. With `beside`, some of the processes run that release. */
export async function run({ world, steps }: Plan, beside?: Release): Promise<CounterOutcome> {
  const findings = new FindingCollector<Rule>(0)
  const operator = new CounterOperator(world, findings, beside)
  const crashed = (error: unknown): void => findings.check('errors', false, operator.time.nowMs, () => inspect(error))
  const restore = applyGlobalSettings(world, crashed)
  try {
    for (const step of [...steps, { op: 'settle' } as const]) {
      findings.tally.addAll('steps', { [step.op]: 1 })
      await operator.perform(step)
      if (findings.all().length > 0) break
    }
  } catch (error) {
    crashed(error)
  } finally {
    await operator.close().finally(restore)
  }
  return { findings: findings.all(), tally: findings.tally, history: { lines: () => operator.lines } }
}
