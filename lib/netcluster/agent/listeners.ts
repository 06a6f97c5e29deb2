import { outsideRequest } from '../../common/async/context.js'
import { checkFunction } from '../../common/options.js'
import { dropOldest } from '../../common/pure/bounded.js'
import type { NCPacket } from '../packet.js'
import { eventMatcher, type Matcher } from '../pattern.js'

/** A listener that is called with each packet whose event name matches its pattern. */
export type NCListener = (packet: NCPacket) => unknown

interface ListenerEntry {
  readonly pattern: string | RegExp
  readonly listener: NCListener
  readonly matches: Matcher
  readonly once: boolean
}

/** Maximum number of event names for which the matching listeners are cached. */
const maxCachedEvents = 1_024

/** Stores listeners by pattern, and calls them in registration order. */
export class PatternListeners {
  #entries: readonly ListenerEntry[] = []
  readonly #matchCache = new Map<string, readonly ListenerEntry[]>()

  /** @throws TelepathineError `ERR_KEY` for an invalid pattern, `ERR_OPTION` for an invalid listener */
  add(pattern: string | RegExp, listener: NCListener, { once = false } = {}): void {
    const matches = eventMatcher(pattern)
    checkFunction('listener', listener)
    this.#setEntries([...this.#entries, { pattern, listener, matches, once }])
  }

  /** Removes the most recently added registration of this listener and pattern. */
  remove(pattern: string | RegExp, listener: NCListener): void {
    const found = this.#entries.findLast(
      (entry) => entry.listener === listener && isSamePattern(entry.pattern, pattern),
    )
    if (found !== undefined) this.#removeEntry(found)
  }

  /** Whether an event has any listeners. */
  has(event: string): boolean {
    return this.#findMatchingEntries(event).length > 0
  }

  /** Calls the listeners that match a packet. Exceptions and promise rejections are passed to `onError`. */
  call(packet: NCPacket, onError: (error: unknown) => void): void {
    for (const entry of this.#findMatchingEntries(packet.event)) {
      if (entry.once) {
        if (!this.#entries.includes(entry)) continue
        this.#removeEntry(entry)
      }
      try {
        const result = outsideRequest(() => entry.listener(packet))
        if (result instanceof Promise) result.catch(onError)
      } catch (error) {
        onError(error)
      }
    }
  }

  #findMatchingEntries(event: string): readonly ListenerEntry[] {
    let entries = this.#matchCache.get(event)
    if (entries === undefined) {
      entries = this.#entries.filter((entry) => entry.matches(event))
      this.#matchCache.set(event, entries)
      dropOldest(this.#matchCache, maxCachedEvents)
    }
    return entries
  }

  #removeEntry(entry: ListenerEntry): void {
    this.#setEntries(this.#entries.filter((other) => other !== entry))
  }

  #setEntries(entries: readonly ListenerEntry[]): void {
    this.#entries = entries
    this.#matchCache.clear()
  }
}

function isSamePattern(one: string | RegExp, other: string | RegExp): boolean {
  return typeof one === typeof other && String(one) === String(other)
}
