import t from 'tap'
import { ShardRouter } from '../../../lib/entities/client/routes.js'
import type { Placement } from '../../../lib/entities/placement.js'
import type { PeerPort } from '../../../lib/peer/port.js'
import type { Caller } from '../../../lib/work/client/caller.js'

t.test("calls that waited for a shard's owner to be found run before newer calls", async (t) => {
  const port = { clock: { now: () => 0, after: () => () => undefined } } as unknown as PeerPort
  const caller = { request: async () => 7 } as unknown as Caller
  const placement = { getAssignedHost: () => 'owner', isHost: () => true } as unknown as Placement
  const routes = new ShardRouter(port, caller, 'type', placement)
  const order: string[] = []
  const found = routes.find(0, { serial: 1, dueAt: 1_000, signal: undefined, delayMs: 0 })
  void found.then(() => order.push('waited'))
  const look = async (): Promise<void> => {
    while (routes.getCached(0) === undefined) await Promise.resolve()
    order.push('new')
  }
  await look()
  await found
  t.strictSame(order, ['waited', 'new'])
})
