import { readFile } from 'node:fs/promises'
import type { Rule } from './model/rules.js'
import type { Plan } from './plan.js'

/** A saved plan that reproduces a bug, with the rule that it violates. */
export interface SavedPlan extends Plan {
  readonly rule: Rule
}

/** Formats a plan as JSON, with one step per line. */
export function formatPlan({ rule, world, steps }: { rule: string; world: object; steps: readonly object[] }): string {
  const lines = steps.map((step) => `    ${JSON.stringify(step)}`).join(',\n')
  return `{\n  "rule": "${rule}",\n  "world": ${JSON.stringify(world)},\n  "steps": [\n${lines}\n  ]\n}\n`
}

export async function readPlan<P = SavedPlan>(file: string | URL): Promise<P> {
  return JSON.parse(await readFile(file, 'utf8')) as P
}
