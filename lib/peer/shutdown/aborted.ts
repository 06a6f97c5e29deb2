import type { LossKind } from '../../common/warnings.js'
import type { PeerPort } from '../port.js'

/**
 * Reports work that a stop has aborted while it ran. Only the stop of a peer with `grace` also prints a process
 * warning: other stops abort by request, and the callers get errors.
 */
export function reportAborted(port: PeerPort, reportLostMessages: LossKind, name: string, count: number): void {
  if (count === 0) return
  const cause = `shutdown abandoned running ${reportLostMessages} of ${JSON.stringify(name)}`
  const isHandled = !port.shutdown.isFinishing
  const remedy = shutdownRemedy(port)
  port.reporter.report({ code: 'ERR_STOPPED', subject: name, cause, remedy, reportLostMessages, count, isHandled })
}

export function shutdownRemedy({ shutdown }: PeerPort): string {
  return shutdown.isFinishing
    ? 'pass a longer grace to stop()'
    : 'call peer.stop({ grace }) with a long enough grace period'
}
