/** Warnings for a peer that has stopped while holding the only copy of its last writes. */
import type { Reporter } from '../../common/warnings.js'

const lostWritesReport = { code: 'ERR_STOPPED', subject: 'stop', lossKind: 'writes' } as const

/**
 * Warns that a peer ran and stopped without replicating its last writes, even though its seeds include another peer.
 */
export function reportUnreplicatedWrites(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, and its last writes reached no peer`
  reporter.report({ ...lostWritesReport, cause, remedy: 'check that a seed is running and accepts this peer' })
}

/** Warns that a peer's events and writes were lost because it was stopped before it could connect to a seed. */
export function reportCancelledStart(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, but was still starting, so its events and writes reached no peer`
  reporter.report({ ...lostWritesReport, cause, remedy: 'await peer.ready() before stop()' })
}
