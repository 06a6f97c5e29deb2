import t from 'tap'
import { Cluster } from '../../../simulation/scenarios/cluster.js'

t.test('a cluster reports progress while many events run at the same virtual time', async (t) => {
  const cluster = new Cluster({ peers: 2, seed: 1 })
  const lines: string[] = []
  cluster.startAndJoinAll((line) => void lines.push(line))
  lines.length = 0
  for (let i = 0; i < 20_000; i++) cluster.world.time.at(5_000_000, { run: () => {} })
  cluster.world.run(5_000)
  t.equal(lines.length, 2)
  for (const line of lines) t.match(line, /^5\.000 s of virtual time, [1-9]\d* messages sent$/)
})
