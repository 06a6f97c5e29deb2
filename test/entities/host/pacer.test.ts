import t from 'tap'
import type { Clock } from '../../../lib/common/time/clock.js'
import { Pacer } from '../../../lib/entities/host/pacer.js'

t.test('many steps run in order, at most 200 in one turn', async (t) => {
  const turns: (() => void)[] = []
  const pacer = new Pacer({ soon: (run: () => void) => (turns.push(run), () => undefined) } as Partial<Clock> as Clock)
  const all = Array.from({ length: 1_000 }, (_, i) => i)
  const done: number[] = []
  pacer.addEach(all.slice(0, 500).values(), (i) => done.push(i))
  for (const i of all.slice(500)) pacer.add(() => done.push(i))
  const sizes = []
  for (let turn; (turn = turns.shift()) !== undefined;) {
    const before = done.length
    turn()
    sizes.push(done.length - before)
  }
  t.strictSame(done, all)
  t.equal(Math.max(...sizes), 200)
})
