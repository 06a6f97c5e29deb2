import t from 'tap'
import { addKeyCost, Slices, type Steps } from '../../../lib/common/pure/slices.js'
import { overrideChecks } from '../../fixtures/checks.js'

function* counting(done: string[], name: string, count: number): Steps {
  for (let i = 0; i < count; i++) {
    done.push(`${name}${i}`)
    yield
  }
}

t.test('a small task runs immediately, and a large one finishes in time slices before the next starts', async (t) => {
  overrideChecks(t, true, { sliceSteps: 3 })
  const [slices, done] = [new Slices(), [] as string[]]
  slices.add(counting(done, 'a', 1))
  t.strictSame([done.splice(0), slices.isIdle], [['a0'], true])
  slices.add(counting(done, 'b', 6), 'subject')
  slices.add(counting(done, 'c', 4))
  t.strictSame(done.splice(0), ['b0', 'b1'], 'tasks share the steps of a slice')
  slices.run()
  t.strictSame([done.splice(0), slices.has('subject')], [['b2', 'b3', 'b4'], true])
  slices.run()
  t.strictSame([done.splice(0), slices.has('subject')], [['b5', 'c0', 'c1'], false])
  slices.runToCompletion()
  t.strictSame([done, slices.isIdle], [['c2', 'c3'], true])
})

t.test('tasks do not pile up even if each event loop iteration adds more than one slice of work', async (t) => {
  overrideChecks(t, true, { sliceSteps: 2 })
  const [slices, done] = [new Slices(), [] as string[]]
  slices.add(counting(done, 'a', 20))
  for (let turn = 0; turn < 10; turn++) {
    for (let i = 0; i < 5; i++) slices.add(() => void done.push('later'))
    slices.run()
  }
  t.strictSame([done.length, done.indexOf('later'), slices.isIdle], [70, 20, true])
})

t.test('extendNextSlice() has no effect on a task that is added afterwards', async (t) => {
  overrideChecks(t, true, { sliceSteps: 2 })
  const [slices, done] = [new Slices(), [] as string[]]
  slices.extendNextSlice(100)
  slices.add(counting(done, 'a', 20))
  slices.run()
  t.equal(done.length, 4)
})

t.test("a step that processes a long key uses more of the slice's budget than one with a short key", async (t) => {
  overrideChecks(t, true, { sliceSteps: 8 })
  const doneInOneSlice = (keyBytes: number): number => {
    let done = 0
    const slices = new Slices()
    addKeyCost(1e6)
    slices.add(
      (function* () {
        for (; done < 100; yield) {
          addKeyCost(keyBytes)
          done++
        }
      })(),
    )
    return done
  }
  t.strictSame([10, 255, 256, 900, 1e6].map(doneInOneSlice), [8, 8, 4, 2, 1])
})
