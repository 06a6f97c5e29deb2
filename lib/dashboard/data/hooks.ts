import { createContext } from 'preact'
import { useContext, useEffect, useLayoutEffect, useReducer, useState } from 'preact/hooks'
import type { Feed, Topic } from './feed.js'
import { request } from './request.js'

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
  const [, rerender] = useReducer<number, undefined>((n) => n + 1, 0)
  // `useEffect` would only subscribe after paint, so the view could miss a change in between.
  useLayoutEffect(() => {
    const unsubscribers = topics.map((topic) => feed.listen(topic, () => rerender(undefined)))
    return () => {
      for (const off of unsubscribers) off()
    }
  }, [feed, ...topics])
  return feed
}

/** Delay between a polling response and the next request. */
const pollIntervalMs = 2_000

/**
 * Polls a path with GET requests. Returns the latest JSON response, a function that reloads immediately, and the error
 * from the last request, if any. Polling stops if the peer responds with `ERR_OPTION`, or if `isFinal` returns true for
 * a response.
 */
export function usePolling<T>(
  path: string,
  isFinal?: (value: T) => boolean,
): readonly [last: T | undefined, reload: () => void, problem?: string] {
  const { feed } = useSharedState()
  const [round, setRound] = useState(0)
  const [last, setLast] = useState<{ readonly path: string; readonly value: T }>()
  const [problem, setProblem] = useState<string>()
  const reload = (): void => setRound((previous) => previous + 1)
  useEffect(() => {
    let isCurrent = true
    let timer: ReturnType<typeof setTimeout> | undefined
    void request(feed, 'GET', path).then(({ isOk, text }) => {
      if (!isCurrent) return
      const value = isOk ? (JSON.parse(text) as T) : undefined
      if (value !== undefined) setLast({ path, value })
      setProblem(isOk ? undefined : text)
      if (value === undefined ? !text.startsWith('ERR_OPTION') : !isFinal?.(value))
        timer = setTimeout(reload, pollIntervalMs)
    })
    return () => {
      isCurrent = false
      clearTimeout(timer)
    }
  }, [feed, path, round])
  const value = last?.path === path ? last.value : undefined
  return problem === undefined ? [value, reload] : [value, reload, problem]
}

/** Returns the current time on the peer's clock, as Unix time in ms. It updates once per second. */
export function useNow(): number {
  const { feed } = useSharedState()
  const [now, setNow] = useState(feed.now())
  useEffect(() => {
    const timer = setInterval(() => setNow(feed.now()), 1_000)
    return () => clearInterval(timer)
  }, [feed])
  return Math.max(now, feed.mirror.at)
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
