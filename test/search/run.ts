import { inspect } from 'node:util'
import { present, type Release } from '../../simulation/release.js'
import type { ReleaseCapabilities, Fact } from './facts.js'
import { SearchModel } from './model/model.js'
import type { Finding, Rule } from './model/rules.js'
import { SearchOperator } from './operator.js'
import type { Plan, Step, World } from './plan.js'
import { applyGlobalSettings, takeThresholdCounts } from './prepare.js'
import { freePort, RealStage } from './real-stage.js'
import { SimulatedStage } from './simulated-stage.js'
import { isEarlyRelease, lacksPulls } from './switches.js'
import { Tally } from './tally.js'

const maxRealRounds = 5

export interface RunOptions {
  /** The earlier releases that `start` steps can refer to. */
  readonly releases?: readonly Release[]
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
  const { releases = [], isReal = false, unchecked = [], trace } = options
  const tally = new Tally()
  let facts: Fact[] = []
  const record = (fact: Fact): void => {
    facts.push(fact)
    operator.onFact(fact)
  }
  const stage = isReal ? new RealStage(await freePort(), record) : new SimulatedStage(world, releases, record)
  const getCapabilities = (index: number | undefined): ReleaseCapabilities =>
    detectCapabilities(world, releases[index ?? -1] ?? present)
  const operator = new SearchOperator(stage, world, getCapabilities, record, () => {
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

function detectCapabilities(world: World, release: Release): ReleaseCapabilities {
  const isReleased = release.Telepathine !== present.Telepathine
  const age = { isReleased, isEarlyRelease: isEarlyRelease(release), lacksPulls: lacksPulls(release) }
  if ('joined' in release.Telepathine.prototype) return { ...age, isFirstRelease: false, features: world.features }
  // Release 1.0.0 has no shared data, and doesn't propagate the deletion of a `believe` key.
  const features = world.features.filter((name) => /keys|events|calls/.test(name))
  return { ...age, isFirstRelease: true, features }
}
