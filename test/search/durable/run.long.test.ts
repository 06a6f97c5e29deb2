import t from 'tap'
import { search } from '../fixtures/search.js'

t.test('the randomized search of durable jobs finds no violations with fixed random seeds', async (t) => {
  const { code, output } = await search(t, '--durable', '--seed', '1', '--count', '20')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bcrash [1-9].*\nchecks: .*\bdedupe [1-9].*\blimit [1-9].*\bpause [1-9]/m)
  t.match(output, /^checks: .*\bbystander [1-9].*\bconcurrency [1-9].*\bindex [1-9].*\bquarantine [1-9]/m)
})

t.test("a run terminates even if the machines' clocks disagree about whether a waiting job has expired", async (t) => {
  const { code, output } = await search(t, '--durable', '--seed', '1798708110')
  t.equal(code, 0, output)
})
