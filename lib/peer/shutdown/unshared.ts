/** Decides whether a peer has stopped while holding the only copy of its last writes, and reports it. */
import { errorCodeOf, errorReason } from '../../common/thrown.js'
import type { ErrorCode } from '../../common/errors.js'
import { redact } from '../../common/secrets.js'
import type { Report, Reporter } from '../../common/warnings.js'
import type { TableFate } from '../../gossip/tables/copies.js'

const lostWritesReport = { code: 'ERR_STOPPED', subject: 'stop', lossKind: 'writes' } as const

/**
 * Whether a map or counter write is lost, which makes `stop()` reject and an exit fail. The data of the cluster's last
 * member is expected to end with it, unless it should have been saved.
 *
 * @param isSaved whether the final save succeeded, or undefined without `persistShared`
 */
export function areWritesLost(fate: TableFate, isSaved: boolean | undefined): boolean {
  return isSaved === undefined ? fate === 'unreplicated' : !isSaved && fate !== 'replicated'
}

/** Describes the lost writes for the rejection of `stop()`. After a failed save, the code is that of `saveError`. */
export function describeLostWrites(
  name: string,
  hasJoined: boolean,
  saveError: unknown,
): Pick<Report, 'code' | 'cause' | 'remedy'> {
  if (saveError !== undefined) {
    const code = (errorCodeOf(saveError) ?? 'ERR_PEER_LOST') as ErrorCode
    const cause = `${name} has stopped without saving its maps and counters: ${redact(errorReason(saveError))}`
    return { code, cause, remedy: 'fix the persistShared directory, and start() the peer again to save them' }
  }
  const cause = `${name} has stopped, but no running peer has confirmed its last map and counter writes`
  const remedy = hasJoined ? 'check that it can reach its cluster' : 'await peer.joined() before you write'
  return { code: 'ERR_PEER_LOST', cause, remedy: `${remedy}, or start() it again to resend them` }
}

/** Describes, for the rejection of `stop()`, the events of a peer that never reached its cluster. */
export function describeLostEvents(name: string): Pick<Report, 'code' | 'cause' | 'remedy'> {
  const cause = `${name} has stopped while waiting for its seeds, so its events reached no peer`
  return { code: 'ERR_PEER_LOST', cause, remedy: 'check that a seed is running and accepts it, and publish them again' }
}

/** Warns that a peer ran and stopped without replicating its last writes, even though it should have had peers. */
export function reportUnreplicatedWrites(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, and its last writes reached no peer`
  reporter.report({ ...lostWritesReport, cause, remedy: 'check that a seed is running and accepts this peer' })
}

/** Warns that a peer's events and writes were lost because it was stopped before it could connect to a seed. */
export function reportCancelledStart(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, but was still starting, so its events and writes reached no peer`
  reporter.report({ ...lostWritesReport, cause, remedy: 'await peer.ready() before stop()' })
}
