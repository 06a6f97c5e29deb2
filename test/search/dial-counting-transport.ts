import type { LinkDown } from '../../lib/net/transport.js'
import type { Link } from '../../simulation/world/link.js'
import { dialWindowMs } from './plan.js'
import { RejectableTransport } from './rejectable-transport.js'

/** Sockets that count the failed dials of each address within `dialWindowMs`. */
export class DialCountingTransport extends RejectableTransport {
  /**
   * Called with each new highest count of an address, and the time that these dials took. A report of every dial would
   * give millions in a run of 60 days.
   */
  onNewPeak: (address: string, count: number, ms: number) => void = () => {}
  /** The clock of the counts. */
  now: () => number = () => 0
  readonly #failures = new Map<string, { readonly times: number[]; peak: number }>()

  override failed(link: Link, how: LinkDown, wasDialling: boolean, framesLost: number): void {
    if (wasDialling) this.#count(link.peer, this.now())
    super.failed(link, how, wasDialling, framesLost)
  }

  /** A peer that starts again has forgotten its pauses. */
  override close(): Promise<void> {
    this.#failures.clear()
    return super.close()
  }

  #count(address: string, now: number): void {
    const failures = this.#failures.get(address) ?? { times: [], peak: 0 }
    this.#failures.set(address, failures)
    const { times } = failures
    times.push(now)
    while ((times[0] as number) <= now - dialWindowMs) times.shift()
    if (times.length <= failures.peak) return
    failures.peak = times.length
    this.onNewPeak(address, times.length, now - (times[0] as number))
  }
}
