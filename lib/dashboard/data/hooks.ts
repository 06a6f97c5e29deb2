import { createContext } from 'preact'
import { useContext, useEffect, useLayoutEffect, useReducer, useState } from 'preact/hooks'
import type { Feed, Topic } from './feed.js'

/** State that all components share. */
export interface SharedState {
  readonly feed: Feed
  /** The peer whose details are open. */
  readonly selectedPeer: string | undefined
  readonly selectPeer: (peer: string | undefined) => void
  /** Opens the State view with a peer's keys. */
  readonly showKeys: (peer: string) => void
}

export const SharedContext = createContext<SharedState | undefined>(undefined)

export function useSharedState(): SharedState {
  const shared = useContext(SharedContext)
  if (!shared) throw new Error('useSharedState() needs a SharedContext around the component')
  return shared
}

/** Returns the feed, and re-renders the component when one of these topics changes. */
export function useFeed(...topics: readonly Topic[]): Feed {
  const { feed } = useSharedState()
  useFeedUpdates(feed, topics)
  return feed
}

/** Re-renders the component when one of a feed's topics changes. */
export function useFeedUpdates(feed: Feed, topics: readonly Topic[]): void {
  const [, rerender] = useReducer<number, undefined>((n) => n + 1, 0)
  // `useEffect` would only subscribe after paint, so the view could miss a change in between.
  useLayoutEffect(() => {
    const unsubscribers = topics.map((topic) => feed.listen(topic, () => rerender(undefined)))
    return () => {
      for (const off of unsubscribers) off()
    }
  }, [feed, ...topics])
}

/** Re-renders the component once per second. */
export function useInterval(): void {
  const [, rerender] = useReducer<number, undefined>((n) => n + 1, 0)
  useEffect(() => {
    const timer = setInterval(() => rerender(undefined), 1_000)
    return () => clearInterval(timer)
  }, [])
}

/** Returns the current time on the peer's clock, as Unix time in ms, and re-renders the component once per second. */
export function useNow(): number {
  useInterval()
  return useSharedState().feed.now()
}

/** Returns the fragment of the page's URL, without the `#`. */
export function useHash(): string {
  const [hash, setHash] = useState(location.hash.slice(1))
  useLayoutEffect(() => {
    const changed = (): void => setHash(location.hash.slice(1))
    addEventListener('hashchange', changed)
    return () => removeEventListener('hashchange', changed)
  }, [])
  return hash
}
