import t from 'tap'
import { EndpointHealth, mayEject, withoutEjected } from '../../../lib/work/routing/health.js'

const fail = (health: EndpointHealth, times: number): boolean[] =>
  Array.from({ length: times }, () => health.recordFailure())

t.test('five consecutive failures mark a worker for temporary ejection from load balancing', async (t) => {
  const health = new EndpointHealth()
  t.strictSame(fail(health, 4), [false, false, false, false])
  health.recordSuccess()
  t.strictSame(fail(health, 5), [false, false, false, false, true])
})

t.test("a worker's ejection time doubles up to five minutes, and resets when a call succeeds", async (t) => {
  const health = new EndpointHealth()
  t.equal(health.eject(0), 10_000)
  t.ok(health.isEjected(9_999))
  t.notOk(health.isEjected(10_000))
  t.equal(health.eject(10_000), 30_000)
  for (let i = 0; i < 10; i++) health.eject(0)
  t.equal(health.eject(0), 300_000)
  health.recordSuccess()
  t.equal(health.eject(0), 10_000)
})

t.test('at most half of the workers are ejected from load balancing', async (t) => {
  const endpoints = Array.from({ length: 5 }, () => ({ health: new EndpointHealth() }))
  let ejected = 0
  for (const { health } of endpoints) {
    if (!mayEject(endpoints, 0)) continue
    health.eject(0)
    ejected++
  }
  t.equal(ejected, 2)
  t.equal(withoutEjected(endpoints, 1).length, 3)
  t.equal(withoutEjected(endpoints, 20_000).length, 5)
  t.equal(withoutEjected(endpoints.slice(0, 3), 1).length, 3, 'all are used when more than half are ejected')
  t.notOk(mayEject(endpoints.slice(0, 1), 20_000), 'a single endpoint is never ejected')
})
