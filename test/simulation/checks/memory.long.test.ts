import t from 'tap'
import { MemoryLeakCheck } from '../../../simulation/checks/memory.js'

t.test('memory that is not released is a violation', async (t) => {
  const found: string[] = []
  let bytes = 100_000_000
  const memory = new MemoryLeakCheck(
    (invariant) => void found.push(invariant),
    () => bytes,
  )
  memory.measureBaseline()
  bytes = 120_000_000
  memory.compareWithBaseline()
  t.strictSame(found, [])
  bytes = 140_000_000
  memory.compareWithBaseline()
  t.strictSame(found, ['memory comes back'])
})

t.test('buffers that have only just become unreachable are not reported as a leak', async (t) => {
  const found: string[] = []
  const memory = new MemoryLeakCheck((invariant) => void found.push(invariant))
  memory.measureBaseline()
  const buffers = Array.from({ length: 20_000 }, () => new ArrayBuffer(8_192))
  buffers.length = 0
  memory.compareWithBaseline()
  t.strictSame(found, [])
})

t.test('retained arrays are reported as a leak, but unreachable ones are not', async (t) => {
  const found: string[] = []
  const memory = new MemoryLeakCheck((invariant) => void found.push(invariant))
  memory.measureBaseline()
  const make = (): number[][] => Array.from({ length: 100 }, () => Array.from({ length: 200_000 }, () => 1))
  t.equal(make().length, 100)
  memory.compareWithBaseline()
  t.strictSame(found, [])
  const held = make()
  memory.compareWithBaseline()
  t.strictSame(found, ['memory comes back'])
  t.equal(held.length, 100)
})
