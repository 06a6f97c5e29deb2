/**
 * Handlers by name or pattern. Colons divide names into segments. In a pattern, the segment `*` matches any one segment
 * and `**` any number, including none. All other segments match literally, so every string is a valid name, also `*`
 * and `__proto__`. EventEmitter2's own matcher misreads such names when they are emitted.
 */
export class Topics<Handler> {
  readonly #exact = new Map<string, readonly Subscription<Handler>[]>()
  #wild: readonly Subscription<Handler>[] = []

  /** Whether there is no handler. */
  get isEmpty(): boolean {
    return this.#exact.size === 0 && this.#wild.length === 0
  }

  /** Adds a handler; returns a function that removes it. */
  add(pattern: string, handler: Handler): () => void {
    const matches = compile(pattern)
    const subscription: Subscription<Handler> = { handler, matches, active: true }
    if (matches) this.#wild = [...this.#wild, subscription]
    else this.#exact.set(pattern, [...(this.#exact.get(pattern) ?? []), subscription])
    return () => {
      subscription.active = false
      if (matches) {
        this.#wild = this.#wild.filter((other) => other !== subscription)
        return
      }
      const rest = this.#exact.get(pattern)?.filter((other) => other !== subscription)
      if (rest && rest.length > 0) this.#exact.set(pattern, rest)
      else this.#exact.delete(pattern)
    }
  }

  /**
   * The handlers for a name: exact names first, each group in the order of registration. The list is a snapshot; a
   * handler removed since then is no longer `active`.
   */
  find(name: string): readonly Subscription<Handler>[] {
    // even an empty Map would hash the name
    const exact = this.#exact.size === 0 ? none : (this.#exact.get(name) ?? none)
    if (this.#wild.length === 0) return exact
    const wild = this.#wild.filter((subscription) => subscription.matches?.(name))
    return exact.length === 0 ? wild : [...exact, ...wild]
  }
}

/** A registered handler. */
export interface Subscription<Handler> {
  readonly handler: Handler
  /** Undefined for a pattern without wildcards. */
  readonly matches: ((name: string) => boolean) | undefined
  active: boolean
}

const none: readonly never[] = []

/** Compiles a pattern to a test of names; undefined without wildcards. */
export function compile(pattern: string): ((name: string) => boolean) | undefined {
  const segments = pattern.split(':').filter((segment, i, all) => segment !== '**' || all[i - 1] !== '**')
  if (!segments.includes('*') && !segments.includes('**')) return undefined
  if (segments.length === 1 && segments[0] === '**') return () => true
  // each segment includes its ':', so `**` can match nothing at all
  const source = segments.map((segment) => {
    if (segment === '**') return '(?::[^:]*)*'
    return `:${segment === '*' ? '[^:]*' : literal(segment)}`
  })
  const expression = new RegExp(`^${source.join('')}$`)
  return (name) => expression.test(`:${name}`)
}

function literal(text: string): string {
  return text.replace(/[\\^$.*+?()[\]{}|/-]/g, String.raw`\$&`)
}
