import { defaultCallLimits } from './calls/plan.js'
import { defaultLimits, type Command, type Plan, type Step, type World } from './plan.js'

/**
 * Searches for a smaller plan that still fails, with fewer steps, smaller steps, and a configuration closer to the
 * defaults.
 *
 * @param fails returns whether a plan still reproduces the bug
 */
export async function shrink(failing: Plan, fails: (plan: Plan) => Promise<boolean>): Promise<Plan> {
  let best = failing
  const tryOut = async (plan: Plan): Promise<boolean> => {
    const isBetter = JSON.stringify(plan) !== JSON.stringify(best) && (await fails(plan))
    if (isBetter) best = plan
    return isBetter
  }
  const withSteps = (steps: readonly Step[]): Promise<boolean> => tryOut({ ...best, steps })
  for (let before: Plan | undefined; before !== best;) {
    before = best
    for (const machine of new Set(best.steps.flatMap((step) => (step.op === 'start' ? step.machine : [])))) {
      await withSteps(best.steps.filter((step) => !('machine' in step) || step.machine !== machine))
    }
    best = await withFewerSteps(best, fails)
    for (const simplify of simplifications(best.world)) await tryOut({ ...best, world: simplify(best.world) })
    for (let i = 0; i < best.steps.length; i++) {
      for (const step of smallerSteps(best.steps[i] as Step)) if (await withSteps(best.steps.with(i, step))) break
    }
  }
  return best
}

/** Removes progressively shorter sequences of steps, as long as the plan still fails. */
export async function withFewerSteps<P extends { readonly steps: readonly unknown[] }>(
  failing: P,
  fails: (plan: P) => Promise<boolean>,
): Promise<P> {
  let best = failing
  for (let length = best.steps.length >> 1; length >= 1; length >>= 1) {
    for (let end = best.steps.length; end > 0; end -= length) {
      const plan = { ...best, steps: best.steps.toSpliced(Math.max(0, end - length), Math.min(length, end)) }
      if (plan.steps.length < best.steps.length && (await fails(plan))) best = plan
    }
  }
  return best
}

function simplifications({ features, thresholds }: World): ((world: World) => World)[] {
  const withLimit =
    (name: string, value: number) =>
    (world: World): World => ({ ...world, profiles: world.profiles.map((limits) => ({ ...limits, [name]: value })) })
  const without =
    (name: string) =>
    (world: World): World => ({
      ...world,
      thresholds: Object.fromEntries(Object.entries(world.thresholds).filter(([key]) => key !== name)),
    })
  return [
    (world) => ({ ...world, thresholds: {} }),
    (world) => ({ ...world, profiles: world.profiles.slice(0, 1) }),
    (world) => ({ ...world, pace: world.pace === 'slow' ? 'slow' : 'lan', latencyMs: [0.5, 1.5] }),
    (world) => ({ ...world, udp: true }),
    (world) => ({ ...world, deletionMS: 86_400_000 }),
    (world) => ({ ...world, calls: defaultCallLimits }),
    ...Object.entries(defaultLimits).map(([name, value]) => withLimit(name, value)),
    ...features.map((name) => (world: World) => ({ ...world, features: world.features.filter((f) => f !== name) })),
    ...Object.keys(thresholds).map(without),
  ]
}

function smallerSteps(step: Step): Step[] {
  if (step.op === 'run') return smallerCommands(step.command).map((command) => ({ ...step, command }))
  if (step.op === 'start' && step.otherRelease === true) {
    const { otherRelease: _, ...present } = step
    return [present]
  }
  if (step.op === 'start' && step.counterHandoff === true) {
    const { counterHandoff: _, ...plain } = step
    return [plain]
  }
  if (step.op === 'start' && step.joinTimeoutMs !== undefined) {
    const { joinTimeoutMs: _, ...patient } = step
    return [patient]
  }
  return 'ms' in step && Math.abs(step.ms) > 100 ? [{ ...step, ms: Math.round(step.ms / 2) }] : []
}

function smallerCommands(command: Command): Command[] {
  const smaller: Command[] = command.op === 'react' ? [command.command] : []
  if ('size' in command && command.shape !== 'number') smaller.push({ ...command, shape: 'number', size: 0 })
  if ('count' in command && command.count > 3) {
    smaller.push({ ...command, count: 2 }, { ...command, count: command.count >> 1 })
  }
  return smaller
}
