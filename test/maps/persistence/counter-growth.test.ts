import t from 'tap'
import { encodeValue } from '../../../lib/common/codec/values.js'
import { headBytes } from '../../../lib/gossip/tables/record.js'
import { Telepathine } from '../../../lib/index.js'
import { counterGrowthWarning } from '../../../lib/maps/persistence/counter-growth.js'
import { Shared } from '../../../lib/maps/shared.js'
import { portOf } from '../../../lib/peer/port.js'

t.test('a single counter causes a warning at 50,000 shares', async (t) => {
  const peer = new Telepathine(0)
  const { tables } = portOf(peer).owned(Shared)!
  const table = tables.create('C', 'visits')
  for (let i = 1; i < 50_000; i++) tables.write(table, `process ${i}`, encodeValue(1, 64, headBytes), undefined)
  const store = tables.peer.gossip.tables
  t.equal(counterGrowthWarning(store), undefined)
  peer.counter('visits').add()
  t.match(counterGrowthWarning(store)?.cause, /"visits" has 50000 of at most 100000 shares/)
})
