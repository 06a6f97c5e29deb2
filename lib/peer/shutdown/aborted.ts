import type { LossKind } from '../../common/warnings.js'
import type { PeerPort } from '../port.js'
import type { ShutdownHooks } from './hooks.js'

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

/** Makes the shutdown that ended an accepted push reject, unless its handler awaits it or may have finished. */
export function addLostPush(port: PeerPort, name: string, push: object, layer: ShutdownHooks | undefined): void {
  if (port.shutdown.stopCallers.has(push) || port.shutdown.unconfirmableWork.has(push)) return
  const cause = `shutdown lost an accepted push of ${JSON.stringify(name)}`
  port.shutdown.addLoss({ code: 'ERR_TIMEOUT', cause, remedy: 'pass a longer grace to stop(), or use jobs' }, layer)
}

export function getGraceRemedy({ shutdown }: PeerPort): string {
  return shutdown.isStoppingLayers
    ? 'pass a longer grace to stop()'
    : 'call peer.stop({ grace }) with a long enough grace period'
}
