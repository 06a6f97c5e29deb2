import { type Reporter, textOf } from '../../common/warnings.js'

/** A peer whose events an exit could lose. */
export interface EventSender {
  readonly name: string
  readonly reporter: Reporter
  readonly hasUnsentEvents: boolean
}

const senders = new Set<EventSender>()

/** Warns if the process exits while the peer has unsent events. */
export function watchExit(sender: EventSender): void {
  if (senders.size === 0) process.on('exit', warn)
  senders.add(sender)
}

export function unwatchExit(sender: EventSender): void {
  if (senders.delete(sender) && senders.size === 0) process.off('exit', warn)
}

function warn(): void {
  for (const { name, reporter, hasUnsentEvents } of senders) {
    if (!hasUnsentEvents) continue
    const code = 'ERR_STOPPED'
    const cause = `the process exits before ${name} has sent all its events`
    const remedy = 'await peer.stop() first, or publish() of telepathine/pubsub'
    reporter.report({ code, subject: 'exit', cause, remedy, isHeard: true })
    // `emitWarning` waits for the next tick, which never comes.
    process.emit('warning', Object.assign(new Error(textOf({ cause, remedy })), { name: 'Warning', code }))
  }
}
