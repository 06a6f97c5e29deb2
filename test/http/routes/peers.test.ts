import t from 'tap'
import type { Exchange } from '../../../lib/http/exchange.js'
import type { MemberView } from '../../../lib/http/member-view.js'
import { peerRoutes } from '../../../lib/http/routes/peers.js'
import { explainNotReady } from '../../../lib/peer/health/readiness.js'
import type { ClusterState } from '../../../lib/peer/state.js'

/** Returns the `/readyz` status code, and the error message if there is one, for a peer in the given state. */
function readiness(
  { notReadyReason, ...view }: { hasJoined?: boolean; isComplete?: boolean; notReadyReason?: string },
  isDraining = false,
  mayRead = true,
): { status: number; message?: string } {
  const state = { view: { hasJoined: true, isComplete: true, ...view }, seedRejections: { notReadyReason } }
  const list = { notReady: explainNotReady(state as ClusterState) } as MemberView
  const deps = { members: list, isDraining: () => isDraining, mayRead: () => mayRead }
  const route = peerRoutes(deps).find(({ path }) => path === '/readyz')
  let status = 0
  try {
    void route?.handler({ json: (given: number) => (status = given) } as unknown as Exchange)
  } catch (error) {
    return error as { status: number; message: string }
  }
  return { status }
}

t.test('a peer is ready once it has joined', async (t) => {
  t.match(readiness({}), { status: 200 })
  t.match(readiness({ hasJoined: false, isComplete: false }), { status: 503, message: 'still joining' })
  t.match(readiness({ isComplete: false }), { status: 503, message: 'has only part' })
})

t.test('a peer is not ready while it is draining or its seeds reject it', async (t) => {
  t.match(readiness({}, true), { status: 503 })
  const notReadyReason = 'the seed a:1 refuses this peer'
  t.match(readiness({ notReadyReason }), { status: 503, message: notReadyReason })
  t.match(readiness({ notReadyReason }, false, false), {
    status: 503,
    message: /^the seeds reject this peer or can't be connected to: see its log$/,
  })
})
