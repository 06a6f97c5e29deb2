import { errorCodes } from '../common/errors.js'
import type { Problems } from '../peer/health/problems.js'
import { counter, byLabel, type Family, gauge, type Labels } from './families.js'
import { errorCodesByLossKind, withZeroCounts } from './zeros.js'

/** The metrics for a peer's problems, losses and warnings. */
export function problemFamilies(problems: Problems): Family[] {
  return [
    gauge('problems', 'Active problems on this peer, by kind.', ['kind'], () => byLabel('kind', problems.counts)),
    counter('problems_total', 'Problems that have occurred on this peer, by kind.', ['kind'], () =>
      byLabel('kind', problems.totalCounts),
    ),
    counter('losses_total', 'Items that this peer has reported as lost.', ['what', 'code'], () =>
      lossSamples(problems),
    ),
    counter('warnings_total', 'Warnings from this peer and its process, by code.', ['code'], () =>
      Array.from(withZeroCounts(problems.warnings, errorCodes), ([code, count]) => [{ code }, count] as const),
    ),
  ]
}

function* lossSamples(problems: Problems): Iterable<readonly [Labels, number]> {
  const sums = [...problems.losses.values()]
  for (const [what, codes] of Object.entries(errorCodesByLossKind)) {
    const counts = sums.filter((sum) => sum.what === what).map(({ code, count }) => [code, count] as const)
    for (const [code, count] of withZeroCounts(counts, codes)) yield [{ what, code }, count]
  }
}
