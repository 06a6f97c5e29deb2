import type { LostThing } from '../../common/warnings.js'
import type { PeerPort } from '../port.js'

/**
 * Reports work that a stop has aborted while it ran. Only the stop of a peer with `grace` also prints a process
 * warning: other stops abort by request, and the callers get errors.
 */
export function reportAborted(port: PeerPort, lost: LostThing, name: string, count: number): void {
  if (count === 0) return
  const cause = `shutdown abandoned running ${lost} of ${JSON.stringify(name)}`
  const isHeard = !port.stops.isFinishing
  const remedy = remedyOfStop(port)
  port.reporter.report({ code: 'ERR_STOPPED', subject: name, cause, remedy, lost, count, isHeard })
}

export function remedyOfStop({ stops }: PeerPort): string {
  return stops.isFinishing
    ? 'pass a longer grace to stop()'
    : 'call peer.stop({ grace }) with a long enough grace period'
}
