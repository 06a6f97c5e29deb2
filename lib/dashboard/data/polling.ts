import { useCallback, useEffect, useRef, useState } from 'preact/hooks'
import { useFeed } from './hooks.js'
import { type Path, request, RequestError, type RequestOptions } from './request.js'

/** Delay between a response and the next request. */
const pollIntervalMs = 2_000
/** Seconds without a response after which the previous one is reported as outdated. */
const slowSeconds = 3

/** The state of {@link usePolling}. */
export interface Polled<T> {
  /** The latest response. It remains after a temporary failure, but not after the peer has rejected the request. */
  readonly value?: T | undefined
  readonly error?: RequestError | undefined
  /** Sends the next request as soon as none is in flight. Resolves when it or a later one has succeeded. */
  readonly reload: () => Promise<void>
}

/** Options for {@link usePolling}. */
interface PollingOptions<T> extends Pick<RequestOptions, 'query'> {
  /** Returns whether polling can pause after this response, until `version` changes or `reload` is called. */
  readonly isFinal?: (value: T) => boolean
  /** Any value that changes when the response is likely to be different. */
  readonly version?: unknown
}

/** Polls a route, one GET request at a time. Polling also pauses if the request is unsupported. */
export function usePolling<T>(path: Path, options: PollingOptions<T> = {}): Polled<T> {
  const feed = useFeed('status')
  const { query = {}, version } = options
  const target = JSON.stringify([path, query])
  const [last, setLast] = useState<Omit<Polled<T>, 'reload'> & { readonly target: string }>()
  const latest = useRef({ options, version, wake: (): void => undefined, waiters: [] as (() => void)[] }).current
  latest.options = options
  const reload = useCallback(() => {
    latest.wake()
    return new Promise<void>((resolve) => void latest.waiters.push(resolve))
  }, [latest])
  useEffect(() => {
    const controller = new AbortController()
    const { signal } = controller
    const fail = (error: RequestError, keepsValue: boolean): void => {
      setLast((previous) => ({
        target,
        error,
        value: keepsValue && previous?.target === target ? previous.value : undefined,
      }))
    }
    /** Resolves with whether to poll again. */
    const load = async (): Promise<boolean> => {
      let seconds = 0
      const slow = new RequestError('The peer is slow to respond, so this may be out of date.')
      const timer = setInterval(() => ++seconds === slowSeconds && fail(slow, true), 1_000)
      const waiterCount = latest.waiters.length
      try {
        const value = await request<T>(feed, 'GET', path, { query, signal })
        setLast({ target, value })
        for (const resolve of latest.waiters.splice(0, waiterCount)) resolve()
        return latest.options.isFinal?.(value) !== true
      } catch (thrown) {
        const error = thrown as RequestError
        if (!signal.aborted) fail(error, error.status < 400 || error.status >= 500)
        return !error.isUnsupported
      } finally {
        clearInterval(timer)
      }
    }
    void (async () => {
      while (!signal.aborted) {
        let timer: ReturnType<typeof setTimeout> | undefined
        const woken = new Promise<void>((resolve) => (latest.wake = resolve))
        const { wake } = latest
        if (await load()) timer = setTimeout(wake, pollIntervalMs)
        await woken
        clearTimeout(timer)
      }
    })()
    return () => controller.abort()
  }, [feed, target, feed.connectionCount])
  useEffect(() => {
    if (version !== latest.version) void reload()
    latest.version = version
  }, [version])
  return { ...(last?.target === target && last), reload }
}
