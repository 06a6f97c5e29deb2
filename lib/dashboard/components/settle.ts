/** Keeps a button from acting on a click that was aimed at something else. */
import { options, type RefObject } from 'preact'
import { useCallback, useLayoutEffect, useRef, useState } from 'preact/hooks'

/** The distance that a button can move without being treated as having moved. */
const tolerancePx = 4

const moveListeners = new Map<Element, () => void>()

// Measure around each render, so that every change to the page is noticed, but the user's own scrolling is not.
options.debounceRendering = (render) =>
  queueMicrotask(() => {
    const before = Array.from(moveListeners.keys(), (element) => [element, element.getBoundingClientRect()] as const)
    render()
    for (const [element, { x, y }] of before) {
      const after = element.getBoundingClientRect()
      if (Math.hypot(after.x - x, after.y - y) > tolerancePx) moveListeners.get(element)?.()
    }
  })

/** A flag that clears itself after a delay. */
export interface Hold {
  readonly isActive: boolean
  /** Sets the flag, and restarts its timer. */
  readonly start: () => void
  readonly release: () => void
}

export function useHold(delayMs: number): Hold {
  const [isActive, setActive] = useState(false)
  const timer = useRef<ReturnType<typeof setTimeout> | undefined>(undefined)
  const release = useCallback(() => setActive(false), [])
  const start = useCallback(() => {
    setActive(true)
    clearTimeout(timer.current)
    timer.current = setTimeout(release, delayMs)
  }, [release, delayMs])
  return { isActive, start, release }
}

/** Calls `onChange` when an element appears, when the page moves it, and when its `meaning` changes. */
export function useChangeWatch(element: RefObject<Element | null>, meaning: string, onChange: () => void): void {
  useLayoutEffect(() => {
    const { current } = element
    if (!current) return undefined
    onChange()
    moveListeners.set(current, onChange)
    return () => void moveListeners.delete(current)
  }, [element, meaning, onChange])
}
