import type { VirtualClock } from '../world/clock.js'
import type { ViolationReporter } from './checker.js'
import type { VirtualTransport } from '../world/transport.js'

/** Checks that a stopped peer has no timers and no sockets. */
export function checkResourcesReleased(
  peer: string,
  clock: VirtualClock,
  transport: VirtualTransport,
  report: ViolationReporter,
): void {
  if (clock.pending > 0) report('nothing left after stop', [peer], 'no timer', `${clock.pending}`)
  if (!transport.isClosed) report('nothing left after stop', [peer], 'a closed transport', 'it is open')
  if (transport.links > 0) report('nothing left after stop', [peer], 'no connection', `${transport.links}`)
}
