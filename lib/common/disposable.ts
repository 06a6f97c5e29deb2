/** Lets `using` call a function that ends something. */
export function disposable(end: () => void): (() => void) & Disposable {
  const marked = end as (() => void) & Disposable
  marked[Symbol.dispose] = end
  return marked
}

/** Lets `await using` call a function that ends something and wait for it. `using` calls it without waiting. */
export function asyncDisposable<End extends () => Promise<void>>(end: End): End & AsyncDisposable & Disposable {
  return Object.assign(end, { [Symbol.asyncDispose]: end, [Symbol.dispose]: end })
}
