/** Makes a cleanup function disposable, so that it can be declared with `using`. */
export function disposable(end: () => void): (() => void) & Disposable {
  const marked = end as (() => void) & Disposable
  marked[Symbol.dispose] = end
  return marked
}

/** Makes an async cleanup function disposable. `await using` waits for it, whereas `using` calls it without waiting. */
export function asyncDisposable<End extends () => Promise<void>>(end: End): End & AsyncDisposable & Disposable {
  return Object.assign(end, { [Symbol.asyncDispose]: end, [Symbol.dispose]: end })
}
