import t from 'tap'
import { rules, type Rule } from './model/rules.js'
import { knownIssues } from './known-issues.js'
import { search } from './fixtures/search.js'

/**
 * Minimum number of times that the runs with fixed random seeds must check each rule. The rules in `minRareChecks` have
 * lower minimums, because they apply only in rare situations.
 */
const minChecks = 20
const minRareChecks: Partial<Record<Rule, number>> = {
  crash: 1,
  rejection: 1,
  refusal: 5,
  patience: 5,
  rejected: 3,
  discovery: 3,
}
/** Saved plans that exercise the rules that few random seeds reach. */
const plans: Partial<Record<Rule, string>> = {
  omission: 'fixtures/omissions',
  olderSender: 'kept/older-sender-is-not-counted',
  concurrentJoin: 'kept/concurrent-join-hears-old-events',
}

t.test('fixed random seeds find no violations, and exercise every rule often enough', async (t) => {
  const { code, output } = await search(t, '--seed', '1', '--count', '120')
  t.equal(code, 0, output)
  t.match(output, /^steps: .*\bkill [1-9].*\nfaults: .*\bpeer:forgotten [1-9]/m)
  t.match(output, /^thresholds: .*\bpageBits [1-9].*\nchecks: .*\bkeysAgree [1-9]/m)
  t.match(output, /^writerIds: continued [1-9]\d+, created \d+, received [1-9]\d+$/m)
  t.match(output, /^120 runs, 0 with findings$/m)
  for (const rule of Object.keys(rules) as Rule[]) {
    const plan = plans[rule]
    const planned = plan === undefined ? undefined : await search(t, '--plan', `test/search/${plan}.json`)
    if (planned !== undefined) t.equal(planned.code, 0, planned.output)
    const report = planned?.output ?? output
    // A rule that is disabled because of a known issue must still be triggered by some run. For such a rule, count the
    // skipped checks instead.
    const group = Object.values(knownIssues).includes(rule) ? 'excused' : 'checks'
    const count = Number(new RegExp(`^${group}: .*\\b${rule} (\\d+)`, 'm').exec(report)?.[1] ?? 0)
    const least = group === 'excused' ? 1 : (minRareChecks[rule] ?? minChecks)
    t.ok(count >= least, `${group} of ${rule}: ${count}, at least ${least}`)
  }
})
