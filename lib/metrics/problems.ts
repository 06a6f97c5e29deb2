import type { Problems } from '../peer/health/problems.js'
import { counter, each, type Family, gauge } from './families.js'

/** The metrics of what is wrong with a peer. */
export function problemFamilies(problems: Problems): Family[] {
  return [
    gauge('problems', 'Problems of this peer that stand, by kind.', ['kind'], () => each('kind', problems.counts)),
    counter('problems_total', 'Problems of this peer that have begun, by kind.', ['kind'], () =>
      each('kind', problems.begun),
    ),
    counter('losses_total', 'Things that this peer has reported as lost.', ['what', 'code'], () =>
      Array.from(problems.losses.values(), ({ what, code, count }) => [{ what, code }, count] as const),
    ),
    counter('warnings_total', 'Warnings of this peer and its process, by code.', ['code'], () =>
      Array.from(problems.warnings, ([code, count]) => [{ code }, count] as const),
    ),
  ]
}
