import t from 'tap'
import { ChunkedLease } from '../../../lib/queue/jetstream/leases.js'

t.test('a lease is published only when its list of jobs changes or republish() is called', async (t) => {
  const lease = new ChunkedLease()
  t.strictSame([...lease.takeChangedChunks()], [])
  lease.add(1, 'a')
  lease.add(2, 'b')
  t.strictSame([...lease.takeChangedChunks()], [[0, 'a\nb']])
  t.strictSame([...lease.takeChangedChunks()], [])
  lease.delete(1)
  lease.delete(1)
  t.strictSame([...lease.takeChangedChunks()], [[0, 'b']])
  lease.markAllChanged()
  t.strictSame([...lease.takeChangedChunks()], [[0, 'b']])
  lease.delete(2)
  t.strictSame([...lease.takeChangedChunks()], [[0, '']], 'an empty lease is published as well')
})

t.test('a large lease is split into chunks, and only the changed chunks are published', async (t) => {
  const lease = new ChunkedLease()
  const count = 2_500
  for (let id = 0; id < count; id++) lease.add(id, `${'x'.repeat(196)}${String(id).padStart(4, '0')}`)
  const pieces = [...lease.takeChangedChunks()]
  t.strictSame(
    pieces.map(([at, text]) => [at, text.split('\n').length]),
    [
      [0, 1_000],
      [1, 1_000],
      [2, 500],
    ],
  )
  t.ok(pieces.every(([, text]) => text.length < 256 << 10))
  lease.delete(1_500)
  t.strictSame(
    [...lease.takeChangedChunks()].map(([at]) => at),
    [1],
  )
  lease.add(count, 'new')
  t.strictSame(
    [...lease.takeChangedChunks()].map(([at, text]) => [at, text.endsWith('new')]),
    [[1, true]],
    'the gap is filled',
  )
})
