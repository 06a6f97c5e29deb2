import t from 'tap'
import { Disk } from '../../simulation/world/disk.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import { AgingCluster } from '../maps/fixtures/aging.js'
import { day } from '../maps/fixtures/persistent.js'

process.removeAllListeners('warning')

t.test('known issue: Outdated directory starts first', async (t) => {
  const restart = async (...groups: number[][]) => {
    const cluster = await AgingCluster.create(2)
    await cluster.revokeWithout(0)
    await cluster.pass(31)
    await cluster.stop(1)
    for (const group of groups) await cluster.start(...group)
    return { keys: cluster.keys(1), errors: cluster.errors }
  }
  const { keys, errors } = await restart([0], [1])
  t.strictSame([keys, errors.length], ['revoked,valid', 1], 'the deleted key returns')
  t.match(errors[0], /has turned out to be outdated.*may have reappeared/)
  t.equal((await restart([1], [0])).keys, 'valid', 'it stays deleted if the newer directory starts first')
  t.equal((await restart([0, 1])).keys, 'valid', 'it stays deleted if both start together')

  const offline = await AgingCluster.create(2)
  await offline.revokeWithout(1)
  await offline.pass(31)
  offline.network.partition([0], [1])
  offline.clients.add(1)
  await offline.start(1)
  await offline.run(60_000)
  offline.network.heal()
  await offline.run(30_000)
  t.strictSame([offline.keys(0), offline.errors.length], ['revoked,valid', 1], 'it returns after a minute offline')
})

t.test('known issue: Outdated directory goes unnoticed', async (t) => {
  const cutOff = await AgingCluster.create(2)
  cutOff.network.partition([0], [1])
  cutOff.tokens(0).delete('revoked')
  await cutOff.pass(31)
  await cutOff.stop(1)
  cutOff.network.heal()
  await cutOff.start(1)
  t.strictSame([cutOff.keys(0), cutOff.errors], ['revoked,valid', []], 'its peer kept running while it was cut off')

  for (const isEmptied of [false, true]) {
    const cluster = await AgingCluster.create(2)
    await cluster.revokeWithout(1)
    await cluster.pass(31)
    await cluster.start(0)
    cluster.machines[1]!.clockSkewMs = -31 * day
    if (isEmptied) cluster.machines[1]!.sharedDisk = new Disk(seededRandom(1))
    await cluster.start(1)
    const expected = isEmptied ? 'valid' : 'revoked,valid'
    t.strictSame(
      [cluster.keys(0), cluster.errors],
      [expected, []],
      `the clock resumes where it stopped, emptied: ${isEmptied}`,
    )
  }
})
