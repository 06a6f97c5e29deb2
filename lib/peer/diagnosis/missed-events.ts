import type { Finding, Problem } from '../health/problems.js'
import type { CheckDeps } from './deps.js'

/**
 * Determines why this peer missed events. Either they expired, or the sender dropped them because of `maxEventBytes`,
 * and the two cases look the same here. The report therefore waits for the next periodic check, by which time a stall
 * or a full log has been detected.
 */
export class MissedEventCheck {
  readonly #deps: CheckDeps
  readonly #problemsOf: (peer: string) => readonly Problem[]
  readonly #senders = new Set<string>()

  constructor(deps: CheckDeps, problemsOf: (peer: string) => readonly Problem[]) {
    this.#deps = deps
    this.#problemsOf = problemsOf
  }

  add(sender: string): void {
    this.#senders.add(sender)
  }

  check(): void {
    for (const sender of this.#senders) {
      this.#senders.delete(sender)
      this.#deps.problems.report(this.#explain(sender))
    }
  }

  #explain(sender: string): Finding {
    const { view } = this.#deps
    const isFull =
      view.eventBytesOf(sender) >= view.config.maxEventBytes / 2 ||
      this.#problemsOf(sender).some(({ subject }) => subject === 'maxEventBytes')
    if (isFull) {
      return {
        kind: 'limit',
        subject: 'missed events',
        cause: `a limit is reached: ${sender} dropped events before they arrived here`,
        remedy: 'publish fewer events on that peer, or raise its maxEventBytes',
      }
    }
    const paused = [view.name, sender].find((peer) => this.#problemsOf(peer).some(({ kind }) => kind === 'stall'))
    if (paused !== undefined) {
      return {
        kind: 'loss',
        subject: 'expired events',
        cause: `events from ${sender} expired during a pause of ${paused === sender ? 'that' : 'this'} process`,
        remedy: 'avoid the pause, or give the events a longer durationMS',
      }
    }
    return {
      kind: 'loss',
      subject: 'missed events',
      cause: `events from ${sender} expired before they arrived here, unless a burst displaced them there`,
      remedy: 'look for a stall or network outage longer than their durationMS, and for a limit logged by the sender',
    }
  }
}
