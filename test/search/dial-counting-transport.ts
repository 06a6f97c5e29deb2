import type { LinkDown } from '../../lib/net/transport.js'
import type { Link } from '../../simulation/world/link.js'
import { dialWindowMs } from './plan.js'
import { RejectableTransport } from './rejectable-transport.js'

/** A transport that counts the failed connection attempts to each address, over a sliding window of `dialWindowMs`. */
export class DialCountingTransport extends RejectableTransport {
  /**
   * Called whenever the number of failed attempts to an address reaches a new peak. `ms` is the time that those
   * attempts spanned. Only peaks are reported, because a 60-day run makes millions of attempts.
   */
  onNewPeak: (address: string, count: number, ms: number) => void = () => {}
  /** The clock that is used to time the attempts. */
  now: () => number = () => 0
  readonly #failures = new Map<string, { readonly times: number[]; peak: number }>()

  override onLinkFailed(link: Link, how: LinkDown, wasDialling: boolean, framesLost: number): void {
    if (wasDialling) this.#recordFailure(link.peer, this.now())
    super.onLinkFailed(link, how, wasDialling, framesLost)
  }

  /** Resets the counts, because a restarted peer also resets its retry delays. */
  override close(): Promise<void> {
    this.#failures.clear()
    return super.close()
  }

  #recordFailure(address: string, now: number): void {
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
