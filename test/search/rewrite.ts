/** Transforms a plan, typically to remove the trigger for a known bug. */
import type { Rule } from './model/rules.js'
import type { Command, defaultLimits, Plan, StartStep, Step } from './plan.js'

type PlanRewrite = (plan: Plan) => Plan

/**
 * Keeps a known bug from failing the search. It is either a rewrite that removes the bug's trigger from a plan or, if
 * no plan can avoid the trigger, the name of a rule to skip.
 */
export type BugSwitch = PlanRewrite | Rule

export const settle: Step = { op: 'settle' }

/**
 * Creates a rewrite that maps each command with `replace`, including commands that run inside handlers. Return
 * undefined to remove a command.
 */
export function commands(replace: (command: Command, plan: Plan) => Command | undefined): PlanRewrite {
  return (plan) => ({
    ...plan,
    steps: plan.steps.flatMap((step): Step | Step[] => {
      if (step.op !== 'run') return step
      const command = replace(unwrapCommand(step.command), plan)
      if (command === undefined) return []
      return { ...step, command: step.command.op === 'react' ? { ...step.command, command } : command }
    }),
  })
}

/** Returns the commands in these steps, including those inside handlers. */
export function commandsIn(some: readonly Step[]): Command[] {
  return some.flatMap((step) => (step.op === 'run' ? unwrapCommand(step.command) : []))
}

function unwrapCommand(command: Command): Command {
  return command.op === 'react' ? command.command : command
}

/**
 * Returns the `start` steps of the processes that are still running after these steps. It doesn't account for processes
 * that call `stop()` from a handler.
 */
export function runningAfter(some: readonly Step[]): StartStep[] {
  const running = new Map<number, StartStep>()
  for (const step of some) {
    if (step.op === 'start' && !running.has(step.machine)) running.set(step.machine, step)
    else if (step.op === 'end') running.delete(step.machine)
  }
  return [...running.values()]
}

/** Returns the number of machines that these steps use, which is also the index of the first unused machine. */
export function countMachines(some: readonly Step[]): number {
  return Math.max(
    ...some.map((step) => (step.op === 'visit' ? step.first + step.count : step.op === 'start' ? step.machine + 1 : 0)),
  )
}

/** Returns the lowest and highest values of a limit across the plan's profiles. */
export function limitRange({ world }: Plan, limit: keyof typeof defaultLimits): [min: number, max: number] {
  const values = world.profiles.map((profile) => profile[limit])
  return [Math.min(...values), Math.max(...values)]
}

/** Returns the highest number of processes that run at the same time. */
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
