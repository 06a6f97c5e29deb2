import t from 'tap'
import { generatePlan } from './generate-plan.js'
import { defaultLimits, type Plan } from './plan.js'
import { shrink } from './shrink.js'

t.test('keeps only the steps, sizes and settings needed to reproduce a failure', async (t) => {
  const drawn = generatePlan(7)
  const burst = { op: 'set', space: 'keys', key: 'z', shape: 'bytes', size: 99, count: 800, heedsDrain: false } as const
  const steps = [{ op: 'heal' }, ...drawn.steps, { op: 'run', machine: 99, command: burst }] as const
  const fails = async ({ world, steps }: Plan) =>
    world.thresholds.maxParkedSections === 1 &&
    steps[0]?.op === 'heal' &&
    steps.some((step) => step.op === 'run' && step.machine === 99 && 'count' in step.command && step.command.count > 60)
  const small = await shrink(
    { world: { ...drawn.world, thresholds: { maxParkedSections: 1, minReplacedEntries: 0 } }, steps },
    fails,
  )
  t.strictSame(small.steps, [
    { op: 'heal' },
    { op: 'run', machine: 99, command: { ...burst, shape: 'number', size: 0, count: 100 } },
  ])
  t.match(small.world, { udp: true, pace: 'lan' })
  t.strictSame([small.world.thresholds, small.world.profiles], [{ maxParkedSections: 1 }, [defaultLimits]])
})
