import t from 'tap'
import type { Exchange } from '../../../lib/http/exchange.js'
import type { MemberView } from '../../../lib/http/member-view.js'
import { peerRoutes } from '../../../lib/http/routes/peers.js'

/** Returns the `/readyz` status code, and the error message if there is one, for a peer with the given member view. */
function readiness(
  members: Partial<MemberView>,
  isDraining = false,
  mayRead = true,
): { status: number; message?: string } {
  const list = { hasJoined: true, isComplete: true, notReadyReason: undefined, ...members } as MemberView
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
