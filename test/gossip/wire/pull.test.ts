import t from 'tap'
import { Reader } from '../../../lib/gossip/wire/bytes.js'
import { PullReassembler } from '../../../lib/gossip/wire/pull.js'

function add(joiner: PullReassembler, offset: number, content: string, hasMore: boolean): string | undefined {
  const batch = joiner.add({ token: 1, offset, hasMore }, new Reader(Buffer.from(content)))
  return batch && Buffer.from(batch.source.subarray(batch.at, batch.end)).toString()
}

t.test('message parts are reassembled into a batch, even if one of them is empty', async (t) => {
  const joiner = new PullReassembler(100)
  t.equal(add(joiner, 0, 'whole', false), 'whole')
  t.equal(add(joiner, 0, 'ab', true), undefined)
  t.equal(add(joiner, 2, '', true), undefined)
  t.equal(joiner.bufferedBytes, 2)
  t.equal(add(joiner, 2, 'cd', false), 'abcd')
  t.equal(joiner.bufferedBytes, 0)
})

t.test('a new batch replaces an unfinished one, and a part with the wrong offset discards the batch', async (t) => {
  const joiner = new PullReassembler(100)
  add(joiner, 0, 'old', true)
  add(joiner, 0, 'n', true)
  t.equal(add(joiner, 1, 'ew', false), 'new')
  add(joiner, 0, 'ab', true)
  t.equal(add(joiner, 3, 'd', false), undefined)
  t.equal(add(joiner, 2, 'c', false), undefined)
})

t.test('a batch over the size limit is rejected, and its memory is freed', async (t) => {
  const joiner = new PullReassembler(4)
  add(joiner, 0, 'abcd', true)
  t.throws(() => add(joiner, 4, 'e', true), /over the limit/)
  t.equal(joiner.bufferedBytes, 0)
})
