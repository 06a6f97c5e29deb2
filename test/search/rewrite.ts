/** The means by which a switch takes its trigger out of a plan. */
import type { Rule } from './model/rules.js'
import type { Command, defaultLimits, Feature, Limits, Plan, StartStep, Step } from './plan.js'

export type PlanRewrite = (plan: Plan) => Plan

/** Keeps a known fault out of runs: a rewrite, or the rule to leave out if no plan can avoid the trigger. */
export type Switch = PlanRewrite | Rule

export const settle: Step = { op: 'settle' }

/** Replaces each step. `round` has the new steps from the last `settle` on, or all before the first. */
export function steps(
  replace: (step: Step, round: readonly Step[], plan: Plan) => Step | readonly Step[],
): PlanRewrite {
  return (plan) => {
    const result: Step[] = []
    let round: Step[] = []
    for (const step of plan.steps) {
      const replaced = replace(step, round, plan)
      for (const each of 'op' in replaced ? [replaced] : replaced) {
        if (each.op === 'settle') round = []
        round.push(each)
        result.push(each)
      }
    }
    return { ...plan, steps: result }
  }
}

/** Replaces each command, also inside handlers. Undefined leaves it out. */
export function commands(replace: (command: Command, plan: Plan) => Command | undefined): PlanRewrite {
  return steps((step, _, plan) => {
    if (step.op !== 'run') return step
    const command = replace(unwrapCommand(step.command), plan)
    if (command === undefined) return []
    return { ...step, command: step.command.op === 'react' ? { ...step.command, command } : command }
  })
}

/** Changes some limits in all profiles. */
export function limits(change: (limits: Limits, plan: Plan) => Partial<Limits>): PlanRewrite {
  return (plan) => {
    const profiles = plan.world.profiles.map((profile) => ({ ...profile, ...change(profile, plan) }))
    return { ...plan, world: { ...plan.world, profiles } }
  }
}

/** Lets peers of earlier releases break a rule. The other peers of the cluster must still keep it. */
export function excuseInPastReleases(rule: Rule): PlanRewrite {
  return (plan) => {
    const excusedInReleases = [...(plan.world.excusedInReleases ?? []), rule]
    return { ...plan, world: { ...plan.world, excusedInReleases } }
  }
}

/** Rewrites only the plans that fit. */
export function when(predicate: (plan: Plan) => boolean, ...rewrites: readonly PlanRewrite[]): PlanRewrite {
  return (plan) => (predicate(plan) ? rewrites.reduce((result, rewrite) => rewrite(result), plan) : plan)
}

/** Whether a plan has one of these features. */
export function usesFeature(...features: readonly Feature[]): (plan: Plan) => boolean {
  return ({ world }) => features.some((feature) => world.features.includes(feature))
}

/** Whether a plan has such a command. */
export function hasCommand(predicate: (command: Command) => boolean): (plan: Plan) => boolean {
  return (plan) => commandsIn(plan.steps).some(predicate)
}

/** The commands among some steps, also those inside handlers. */
export function commandsIn(some: readonly Step[]): Command[] {
  return some.flatMap((step) => (step.op === 'run' ? unwrapCommand(step.command) : []))
}

function unwrapCommand(command: Command): Command {
  return command.op === 'react' ? command.command : command
}

/** The starts of the processes that no later step ends. A process can also stop in a handler. */
export function runningAfter(some: readonly Step[]): StartStep[] {
  const running = new Map<number, StartStep>()
  for (const step of some) {
    if (step.op === 'start' && !running.has(step.machine)) running.set(step.machine, step)
    else if (step.op === 'end') running.delete(step.machine)
  }
  return [...running.values()]
}

/** The number of machines that some steps use, which is also the first unused one. */
export function countMachines(some: readonly Step[]): number {
  return Math.max(
    ...some.map((step) => (step.op === 'visit' ? step.first + step.count : step.op === 'start' ? step.machine + 1 : 0)),
  )
}

/** The lowest and highest value of a limit. */
export function limitRange({ world }: Plan, limit: keyof typeof defaultLimits): [min: number, max: number] {
  const values = world.profiles.map((profile) => profile[limit])
  return [Math.min(...values), Math.max(...values)]
}

/** The most processes that run at one time. */
export function peakProcessCount(some: readonly Step[]): number {
  const running = new Set<number>()
  let max = 0
  for (const step of some) {
    if (step.op === 'start') max = Math.max(max, running.add(step.machine).size)
    else if (step.op === 'visit') max = Math.max(max, running.size + 1)
    else if (step.op === 'end') running.delete(step.machine)
  }
  return max
}
