import type { event, eventNS, ListenerFn } from 'eventemitter2'

/** An event name or pattern, split into its colon-separated segments. */
export type Path = readonly event[]

/**
 * Selects where `*` and `**` act as wildcards: in the names that listeners were registered with (`stored`), in the name
 * being looked up (`given`), or in both.
 */
type WildcardMode = 'stored' | 'given' | 'both'

/**
 * A node in a trie of event names. It holds the listeners for one name, and a child for each segment that can follow.
 * The emitter holds the root.
 *
 * EventEmitter2's own store visits every listener on each removal, so adding a listener per request takes quadratic
 * time. `Topics` isn't suitable because it doesn't support symbols and can't find the names that match a pattern.
 */
export class ListenerBranch {
  readonly listeners: ListenerFn[] = []
  /** Whether the emitter has already warned that this name has too many listeners. */
  hasWarnedOfLeak = false
  readonly #parent: ListenerBranch | undefined
  readonly #segment: event
  #children: Map<event, ListenerBranch> | undefined

  constructor(parent?: ListenerBranch, segment: event = '') {
    this.#parent = parent
    this.#segment = segment
  }

  get path(): event[] {
    return this.#parent ? [...this.#parent.path, this.#segment] : []
  }

  /** Returns the names that have listeners. As in EventEmitter2, the newest branch comes first. */
  paths(): event[][] {
    const longer = [...(this.#children?.values() ?? [])].reverse().flatMap((child) => child.paths())
    return this.listeners.length > 0 ? [...longer, this.path] : longer
  }

  /** Returns the branch for exactly this name or pattern. */
  get(path: Path): ListenerBranch | undefined {
    return path.reduce<ListenerBranch | undefined>((branch, segment) => branch && branch.#children?.get(segment), this)
  }

  /** Like {@link get}, but creates the branch if it is missing. */
  getOrCreate(path: Path): ListenerBranch {
    return path.reduce<ListenerBranch>((parent, segment) => {
      const child = parent.#children?.get(segment) ?? new ListenerBranch(parent, segment)
      parent.#children = (parent.#children ?? new Map<event, ListenerBranch>()).set(segment, child)
      return child
    }, this)
  }

  /** Removes one occurrence of a listener, even if it is wrapped. Returns whether it was found. */
  remove(listener: ListenerFn): boolean {
    const at = this.listeners.findIndex((each) => each === listener || Reflect.get(each, 'listener') === listener)
    if (at < 0) return false
    this.listeners.splice(at, 1)
    this.#prune()
    return true
  }

  clear(): void {
    this.listeners.length = 0
    this.#prune()
  }

  /**
   * Whether the event `family:name` might have a listener. If `name` is undefined, it checks all events that start with
   * `family:`. False positives can occur.
   */
  mayMatch(family: string, name: string | undefined): boolean {
    if (this.#hasWildcard()) return true
    let branch = this.#children?.get(family)
    if (name === undefined) return branch !== undefined
    // Avoid `split`, because this runs for every key update, and most lookups end at the first segment.
    for (let from = 0; branch;) {
      if (from > name.length || branch.#hasWildcard()) return true
      const colon = name.indexOf(':', from)
      const to = colon < 0 ? name.length : colon
      branch = branch.#children?.get(name.slice(from, to))
      from = to + 1
    }
    return false
  }

  /**
   * Returns the matching branches that have listeners, in EventEmitter2's order: literal segments, then `*`, then `**`.
   */
  findBranches(path: Path, wildcards: WildcardMode): Set<ListenerBranch> {
    const found = new Set<ListenerBranch>()
    this.#collect(path, 0, wildcards, found)
    return found
  }

  /** Returns a snapshot of the listeners on all matching branches. */
  find(path: Path, wildcards: WildcardMode): ListenerFn[] {
    const found: ListenerFn[] = []
    for (const { listeners } of this.findBranches(path, wildcards))
      for (const listener of listeners) found.push(listener)
    return found
  }

  #collect(path: Path, at: number, wildcards: WildcardMode, found: Set<ListenerBranch>): void {
    const segment = path[at]
    const children = this.#children
    if (segment === undefined) {
      if (this.listeners.length > 0) found.add(this)
    } else if (wildcards !== 'stored' && (segment === '*' || segment === '**')) {
      if (segment === '**') this.#collect(path, at + 1, wildcards, found)
      const next = segment === '**' ? at : at + 1
      for (const child of [...(children?.values() ?? [])].reverse()) child.#collect(path, next, wildcards, found)
    } else {
      const literal = children?.get(segment)
      if (literal) literal.#collect(path, at + 1, wildcards, found)
      const one = wildcards !== 'given' && children?.get('*')
      if (one) one.#collect(path, at + 1, wildcards, found)
    }
    const any = wildcards !== 'given' && children?.get('**')
    if (any) for (let next = path.length; next >= at; next--) any.#collect(path, next, wildcards, found)
  }

  #hasWildcard(): boolean {
    return this.#children !== undefined && (this.#children.has('*') || this.#children.has('**'))
  }

  /** Removes branches that no longer lead to any listener, so that names used only once don't leak memory. */
  #prune(): void {
    const parent = this.#parent
    if (!parent || this.listeners.length > 0 || this.#children) return
    parent.#children?.delete(this.#segment)
    if (parent.#children?.size === 0) parent.#children = undefined
    parent.#prune()
  }
}

export function toPath(name: event | eventNS): Path {
  if (typeof name === 'symbol') return [name]
  if (typeof name === 'string') return name.split(':')
  // JavaScript callers can also pass numbers as segments.
  return name.map((segment: event | number) => (typeof segment === 'symbol' ? segment : String(segment)))
}

/** Joins an array of segments into a string, unless it contains a symbol. */
export function joinPath(name: event | eventNS): event | eventNS {
  return Array.isArray(name) && !name.some((segment) => typeof segment === 'symbol') ? name.join(':') : name
}
