import { setImmediate as nextTurn } from 'node:timers/promises'
import t from 'tap'
import { ClockedSlices } from '../../../lib/common/time/clocked-slices.js'

const all = Array.from({ length: 600 }, (_, i) => i)

/**
 * Creates a `ClockedSlices` with a manual scheduler. The returned `counts()` runs the scheduled slices one by one, and
 * resolves to the number of finished steps at the start and after each slice.
 */
function sample() {
  const [waiting, done] = [[] as (() => void)[], [] as number[]]
  const slices = new ClockedSlices({ soon: (run) => (waiting.push(run), () => undefined) }, 200)
  const counts = async (): Promise<number[]> => {
    await nextTurn()
    const [count, turn] = [done.length, waiting.shift()]
    turn?.()
    return turn === undefined ? [count] : [count, ...(await counts())]
  }
  return { slices, done, counts }
}

t.test('steps run in order, in one batch per event loop iteration, and never synchronously', async (t) => {
  const { slices, done, counts } = sample()
  slices.addEach(all.slice(0, 300), (i) => done.push(i))
  for (const i of all.slice(300)) slices.add(() => done.push(i))
  t.strictSame([await counts(), done], [[0, 200, 400, 600], all])
})

t.test('async steps are spread across event loop iterations, even if they resolve immediately', async (t) => {
  const { slices, done, counts } = sample()
  const results = slices.map(all, async (i) => done.push(i) - 1)
  t.strictSame([await counts(), await results], [[200, 400, 600], all])
})
