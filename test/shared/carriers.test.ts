import t from 'tap'
import { Carriers } from '../../lib/shared/carriers.js'

t.test('a name is kept only while a row has it', async (t) => {
  const carriers = new Carriers()
  carriers.set(0, 'stays')
  for (let i = 0; i < 1_000; i++) for (const row of [1, 2, 2]) carriers.set(row, `peer ${i}`)
  t.strictSame([0, 1, 2].map((row) => carriers.at(row)), ['stays', 'peer 999', 'peer 999'])
  t.equal(carriers.size, 2)
  carriers.delete(1)
  t.equal(carriers.size, 2)
  carriers.delete(2)
  t.equal(carriers.size, 1)
})
