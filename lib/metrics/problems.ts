import type { Problems } from '../peer/health/problems.js'
import { counter, each, type Family, gauge } from './families.js'

/** The metrics of what is wrong with a peer. */
export function problemFamilies(problems: Problems): Family[] {
  return [
    gauge('problems', 'Problems of this peer that stand, by kind.', ['kind'], () => each('kind', problems.counts)),
    counter('problems_total', 'Problems of this peer that have begun, by kind.', ['kind'], () =>
      each('kind', problems.begun),
    ),
  ]
}
