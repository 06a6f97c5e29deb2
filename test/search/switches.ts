import type { Rule } from './model/rules.js'
import { knownIssues } from './known-issues.js'
import type { Plan } from './plan.js'

/**
 * Works around the known issues, except those in `allowed`. Returns the plan with their triggers removed, and the rules
 * that must be skipped.
 */
export function applyBugSwitches(plan: Plan, allowed: readonly string[] = []): { plan: Plan; unchecked: Rule[] } {
  const chosen = Object.entries(knownIssues).flatMap(([name, each]) => (allowed.includes(name) ? [] : [each]))
  return {
    plan: chosen.reduce((result, each) => (typeof each === 'string' ? result : each(result)), plan),
    unchecked: chosen.filter((each) => typeof each === 'string'),
  }
}
