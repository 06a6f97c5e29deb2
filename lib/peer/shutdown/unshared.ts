/** Warns that a peer has stopped with the only copy of its last writes. */
import type { Reporter } from '../../common/warnings.js'

const loss = { code: 'ERR_STOPPED', subject: 'stop', reportLostMessages: 'writes' } as const

/** The peer has run, and its seeds name another peer. */
export function reportUnshared(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, and its last writes reached no peer`
  reporter.report({ ...loss, cause, remedy: 'check that a seed is running and accepts this peer' })
}

/** The stop has come before the peer could dial a seed. */
export function reportCancelledStart(name: string, reporter: Reporter): void {
  const cause = `${name} has stopped, but was still starting, so its events and writes reached no peer`
  reporter.report({ ...loss, cause, remedy: 'await peer.ready() before stop()' })
}
