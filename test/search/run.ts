import { inspect } from 'node:util'
import type { Release } from '../../simulation/release.js'
import type { Fact } from './facts.js'
import { SearchModel } from './model/model.js'
import type { Finding, Rule } from './model/rules.js'
import { SearchOperator } from './operator.js'
import type { Plan, Step } from './plan.js'
import { applyGlobalSettings, takeThresholdCounts } from './prepare.js'
import { freePort, RealStage } from './real-stage.js'
import { SimulatedStage } from './simulated-stage.js'
import { Tally } from './tally.js'

const maxRealRounds = 5

export interface RunOptions {
  /** The release for the `start` steps that have `otherRelease`. Defaults to the current sources. */
  readonly beside?: Release | undefined
  /** Whether each peer is a real process. */
  readonly isReal?: boolean
  /** The rules to skip. */
  readonly unchecked?: readonly Rule[]
  /** Called with each action or observation that is reported during the run. */
  readonly trace?: ((fact: Fact) => void) | undefined
}

export interface SearchOutcome {
  /**
   * The rule violations that were found. The run stops as soon as a check finds any, because later results would be
   * meaningless.
   */
  readonly findings: readonly Finding[]
  readonly tally: Tally
}

/**
 * Runs a plan, followed by a final `settle` step. A plan changes global settings, so a process can only run one plan at
 * a time.
 */
export async function run({ world, steps }: Plan, options: RunOptions = {}): Promise<SearchOutcome> {
  const { beside, isReal = false, unchecked = [], trace } = options
  const tally = new Tally()
  let facts: Fact[] = []
  const record = (fact: Fact): void => {
    facts.push(fact)
    operator.onFact(fact)
  }
  const stage = isReal ? new RealStage(await freePort(), record) : new SimulatedStage(world, beside, record)
  const operator = new SearchOperator(stage, world, record, () => {
    checkFacts()
    return model.isCatchingUp
  })
  const model = new SearchModel(world, stage.hasExactTiming, unchecked)
  const checkFacts = (): void => {
    // Facts from real processes can arrive out of order.
    for (const fact of facts.sort((a, b) => a.at - b.at)) {
      trace?.(fact)
      tally.addFact(fact)
      model.onFact(fact)
    }
    facts = []
  }
  const crashed = (error: unknown): void => {
    record({ at: stage.now(), by: 0, is: 'broke', how: 'crash', message: inspect(error).split('\n', 6).join('\n') })
  }
  const restore = applyGlobalSettings(world, crashed)
  try {
    for (const step of [...(isReal ? firstRounds(steps) : steps), { op: 'settle' } as const]) {
      tally.addStep(step)
      const performing = operator.perform(step)
      if (performing !== undefined) await performing
      if (step.op === 'settle' || (step.op === 'inspect' && !isReal)) checkFacts()
      if (model.findings.length > 0) break
    }
    if (model.findings.length === 0) await operator.finishJoins()
  } catch (error) {
    crashed(error)
  } finally {
    await stage.close()
    restore()
  }
  checkFacts()
  tally.addAll('thresholds', takeThresholdCounts())
  tally.addAll('checks', model.checks)
  tally.addAll('excused', model.excused)
  return { findings: model.findings, tally }
}

/**
 * Truncates a plan after its first few `settle` steps. This is used with real processes, which take up to 20 s to
 * converge each time.
 */
function firstRounds(steps: readonly Step[]): readonly Step[] {
  const ends = steps.flatMap(({ op }, index) => (op === 'settle' ? index : []))
  return steps.slice(0, ends[maxRealRounds - 1])
}
