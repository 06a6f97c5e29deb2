import type { Clock } from '../common/time/clock.js'
import type { Send } from '../gossip/effects.js'
import type { Gossip } from '../gossip/gossip.js'
import type { Transport } from '../net/transport.js'
import { UnsentWrites } from './unsent-writes.js'

/** What an {@link UnsentLog} uses of its host. */
interface UnsentLogDeps {
  readonly gossip: Gossip
  readonly transport: Transport
  readonly clock: Clock
  readonly links: { isConnected(peer: string): boolean; drop(peer: string): void }
}

/** The end of the own log that the system has not taken yet. An exit of the process would lose it. */
export class UnsentLog {
  readonly events: UnsentWrites
  readonly #writes: UnsentWrites
  readonly #deps: UnsentLogDeps

  constructor(deps: UnsentLogDeps) {
    const { gossip, transport } = (this.#deps = deps)
    this.events = new UnsentWrites(gossip.view, transport, () => gossip.lastWrites.eventVersion)
    this.#writes = new UnsentWrites(gossip.view, transport, () => gossip.lastWrites.losableVersion)
  }

  /** The transport has got these messages. */
  sent(sends: readonly Send[]): void {
    this.events.sent(sends)
    this.#writes.sent(sends)
  }

  forget(peer: string): void {
    this.events.forget(peer)
    this.#writes.forget(peer)
  }

  /**
   * The process exits: passes the rest of the own log to the system, and delivers no notice. Returns what has
   * reached no other peer.
   *
   * @param exiting the peers of this process. They read nothing any more.
   */
  flushAtExit(exiting: ReadonlySet<string>): 'events' | 'writes' | undefined {
    const { gossip, transport, clock, links } = this.#deps
    if (transport.flushAtExit === undefined) return this.#markForExit()()
    if (gossip.view.peers('live').every((peer) => exiting.has(peer))) return undefined
    for (const peer of exiting) links.drop(peer)
    const loss = this.#markForExit()
    const { sends, plan } = gossip.flushAtExit((peer) => links.isConnected(peer), clock.now())
    for (const { to, via, parts } of sends) {
      if (via === 'datagram') transport.sendDatagram(to, parts)
      else transport.sendFrame(to, parts)
    }
    transport.flushAtExit(plan.kind === 'awaited' ? plan.readers : [])
    if (plan.kind === 'covered' || plan.kind === 'unconnected') {
      const isTaken = ({ to, via }: Send): boolean =>
        via === 'stream' ? transport.backlog(to) === 0 : transport.unsent?.(to, via) === undefined
      return loss(sends.some(isTaken))
    }
    const isRead = plan.kind === 'awaited' && plan.readers.some((peer) => transport.backlog(peer) === 0)
    return isRead ? undefined : (loss() ?? 'writes')
  }

  /** Returns a function that says, after the transport's flush, what is lost. */
  #markForExit(): (isLogSent?: boolean) => 'events' | 'writes' | undefined {
    const [losesEvents, losesWrites] = [this.events.markForExit(), this.#writes.markForExit()]
    return (isLogSent = false) => (losesEvents(isLogSent) ? 'events' : losesWrites(isLogSent) ? 'writes' : undefined)
  }
}
