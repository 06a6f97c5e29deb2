import t from 'tap'
import { thresholds } from '../../../lib/common/pure/thresholds.js'
import { Telepathine } from '../../../lib/index.js'
import { UnsavedKeys } from '../../../lib/maps/persistence/unsaved-keys.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { fill } from '../fixtures/persistent.js'

t.test('each unsaved key is tracked once, and tracking stops when a snapshot is cheaper', async (t) => {
  const peer = new Telepathine(0)
  const store = getPeerPort(peer).getInstance(SharedRegistry)!.tables.peer.gossip.tables
  const unsaved = new UnsavedKeys(store)
  store.markUnsaved = (table, row) => unsaved.add(table, row)
  const state = () => [
    [...unsaved.rows()].flatMap(([, rows]) => [...rows]).length,
    unsaved.needsSnapshot,
    unsaved.isEmpty,
  ]
  t.strictSame(state(), [0, false, true])
  for (let i = 0; i < 3; i++) fill(peer, 10, 1)
  t.strictSame(state(), [10, false, false])
  fill(peer, thresholds.minUnsavedKeys + 10, 1)
  t.strictSame(state(), [0, true, false])
})
