/** Shared helpers that detect or remove the triggers of known bugs in a test plan. */
import { defaultLimits, type Command, type Plan, type Step } from './plan.js'
import { commands, limits, settle, steps, type PlanRewrite } from './rewrite.js'
import { maxEncodedBytes } from './values.js'

export const wait = (ms: number): Step => ({ op: 'wait', ms })
export const withDefaultStateLimit = limits(() => ({ maxStateBytes: defaultLimits.maxStateBytes }))
export const noStopInHandlers = commands((command) => (command.op === 'stop' ? undefined : command))
export const settleBeforeSuspend = steps((step, round) =>
  step.op === 'suspend' && round.length > 1 ? [settle, step] : step,
)

export function limitStalls(maxMs: (plan: Plan) => number): PlanRewrite {
  return steps((step, _, plan) => (step.op === 'stall' ? { ...step, ms: Math.min(step.ms, maxMs(plan)) } : step))
}

export function isLargeWrite(command: Command): boolean {
  return 'count' in command && command.count * (100 + ('shape' in command ? maxEncodedBytes(command) : 0)) > 2_000
}

export function isStart({ op }: Step): boolean {
  return op === 'start' || op === 'cycle'
}

export function isExit({ op }: Step): boolean {
  return op === 'end' || op === 'cycle'
}

export function isCrash(step: Step): boolean {
  return step.op === 'end' && (step.how === 'kill' || step.how === 'vanish')
}

export function isStop(step: Step): boolean {
  return isExit(step) && !isCrash(step)
}

export function isPartitionOrLongStall(step: Step): boolean {
  return /partition|reject|link/.test(step.op) || (step.op === 'stall' && step.ms > 1_000)
}
