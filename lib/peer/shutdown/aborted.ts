import type { LossKind } from '../../common/warnings.js'
import type { PeerPort } from '../port.js'

/**
 * Reports running work that was aborted by a shutdown. A process warning is printed only if the peer was stopped with
 * `grace`. In other cases the user asked for the abort, and whoever was waiting for the work receives an error.
 */
export function reportAbortedWork(port: PeerPort, lossKind: LossKind, name: string, count: number): void {
  if (count === 0) return
  const cause = `shutdown abandoned running ${lossKind} of ${JSON.stringify(name)}`
  const isHandled = !port.shutdown.isStoppingLayers
  const remedy = getGraceRemedy(port)
  port.reporter.report({ code: 'ERR_STOPPED', subject: name, cause, remedy, lossKind, count, isHandled })
}

export function getGraceRemedy({ shutdown }: PeerPort): string {
  return shutdown.isStoppingLayers
    ? 'pass a longer grace to stop()'
    : 'call peer.stop({ grace }) with a long enough grace period'
}
