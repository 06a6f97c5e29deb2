import t from 'tap'
import { quarantineSlotMs } from '../../lib/queue/quarantine.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { forEver, queuedCrew } from '../work/fixtures/simulated.js'

/** Replaces three workers one at a time while they run 30 long jobs, and counts the jobs that run on the new ones. */
async function rollingDeploy({ hasSigtermHandler }: { hasSigtermHandler: boolean }) {
  const { crew, sim, restart } = await queuedCrew(4)
  const workers = [1, 2, 3]
  const running = { afterDeploy: 0, aMinuteLater: 0 }
  let resumed = 0
  const warnings = await captureWarnings(async () => {
    for (const index of workers) crew.work(index).serve('record', forEver, { durable: true })
    await crew.value(Promise.all(Array.from({ length: 30 }, () => crew.work(0).enqueue('record'))))
    for (const index of workers) {
      await sim.run(2_000)
      if (hasSigtermHandler) await crew.peer(index).stop({ grace: 1_000 })
      else sim.crash(index)
      // While the replacement starts, the jobs move to the other workers, including those that are killed next.
      await sim.run(1_000)
      restart(index).serve('record', () => (resumed++, forEver()), { durable: true })
    }
    await sim.run(5_000)
    running.afterDeploy = resumed
    await sim.run(quarantineSlotMs)
    running.aMinuteLater = resumed
  })
  return { ...running, isQuarantineReported: warnings.some((warning) => warning.includes('lost their worker twice')) }
}

t.test('known issue: Healthy jobs are quarantined', async (t) => {
  const killed = await rollingDeploy({ hasSigtermHandler: false })
  t.ok(killed.isQuarantineReported, 'one rolling deploy quarantines jobs that caused no crash')
  t.ok(killed.afterDeploy < 30, 'some jobs are not resumed, although the workers have free slots')
  t.equal(killed.aMinuteLater - killed.afterDeploy, 3, 'each worker resumes only one more per minute')

  t.strictSame(
    await rollingDeploy({ hasSigtermHandler: true }),
    { afterDeploy: 30, aMinuteLater: 30, isQuarantineReported: false },
    'after stop({ grace }), all jobs resume immediately',
  )
})
