import t from 'tap'
import { createBatchedFunction, CallQueue } from '../../../lib/queue/postgres/calls.js'

t.test('a batch has at most one call per key, and is limited by count and size', async (t) => {
  const calls = new CallQueue<string, void>()
  const take = (): string[] => calls.take((item) => item.charAt(0)).map(({ item }) => item)
  for (const item of ['a1', 'a2', 'b1', 'a3']) void calls.add(item)
  t.strictSame([take(), take(), take(), take()], [['a1', 'b1'], ['a2'], ['a3'], []])
  for (const item of ['a', 'b', 'c']) void calls.add(item, 100_000)
  t.strictSame([take(), take()], [['a', 'b'], ['c']])
  for (let n = 0; n < 1_001; n++) void calls.add('a')
  t.strictSame([calls.take().length, calls.take().length], [1_000, 1])
})

t.test('if a batch returns too few results, the remaining calls are sent in the next batch', async (t) => {
  const batches: number[][] = []
  const double = createBatchedFunction(async (items: number[]) => {
    batches.push(items)
    return items.slice(0, 2).map((n) => 2 * n)
  })
  t.strictSame(await Promise.all([1, 2, 3].map((n) => double(n))), [2, 4, 6])
  t.strictSame(batches, [[1, 2, 3], [3]])
})

t.test('a failed statement also rejects the queued calls, but later calls succeed', async (t) => {
  const late: Promise<unknown>[] = []
  const echo = createBatchedFunction(async (items: string[]): Promise<string[]> => {
    if (items[0] !== 'bad') return items
    late.push(echo('late').catch(({ message }: Error) => message))
    throw new Error('down')
  })
  await t.rejects(echo('bad'), { message: 'down' })
  t.strictSame(await Promise.all([...late, echo('good')]), ['down', 'good'])
})

t.test('small calls from different groups share a batch, and large ones are sent round-robin', async (t) => {
  const batches: string[][] = []
  const send = createBatchedFunction(async (items: string[]) => (batches.push([...items]), items))
  await Promise.all(['a1', 'b1', 'a2'].map((item) => send(item, 0, item.charAt(0))))
  t.strictSame(batches.splice(0), [['a1', 'a2', 'b1']])
  const large = ['a1', 'a2', 'a3', 'b1']
  t.strictSame(await Promise.all(large.map((item) => send(item, 1 << 20, item.charAt(0)))), large)
  t.strictSame(batches, [['a1'], ['b1'], ['a2'], ['a3']])
})
