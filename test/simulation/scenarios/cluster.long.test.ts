import t from 'tap'
import { Cluster } from '../../../simulation/scenarios/cluster.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'

t.setTimeout(fileTimeoutMs)

t.test('suspicions stay rare in a 1,000-peer cluster with 20% packet loss', async (t) => {
  const peers = 1_000
  const maxSuspicions = 60
  const cluster = new Cluster({ peers, seed: 1, conditions: { loss: 0.2, latencyMs: [0.5, 1.5] } })
  t.ok(cluster.startAndJoinAll(() => {}))
  let suspicions = 0
  let deaths = 0
  cluster.onNotice = ({ name }, notice) => {
    if (notice.kind === 'suspected' && notice.by === name) suspicions++
    if (notice.kind === 'peer:stop') deaths++
  }
  cluster.world.runUntil(() => suspicions > maxSuspicions, 15_000, 100)
  t.ok(suspicions <= maxSuspicions, `${suspicions} suspicions`)
  t.equal(deaths, 0)
})
