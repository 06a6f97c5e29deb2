/**
 * A registry of handlers by name or pattern. Colons divide names into segments. In a pattern, the segment `*` matches
 * exactly one segment, and `**` matches zero or more. All other segments match literally, so every string is a valid
 * name, including `*` and `__proto__`. EventEmitter2's own matcher misinterprets such names when they are emitted.
 *
 * Patterns are stored in a trie of segments, so a lookup follows only the branches that match the name so far.
 */
export class Topics<Handler> {
  /** The root for names without wildcards. Its children are keyed by the whole name. */
  readonly #exactRoot = new Branch<Handler>(undefined, '')
  readonly #wildcardRoot = new Branch<Handler>(undefined, '')
  #nextSequence = 0
  /** Incremented for each segment that a lookup reads, so that a branch is visited at most once per segment. */
  #lookupStep = 0

  /** Whether no handlers are registered. */
  get isEmpty(): boolean {
    return this.#exactRoot.children === undefined && this.#wildcardRoot.children === undefined
  }

  /** Adds a handler, and returns a function that removes it. */
  add(pattern: string, handler: Handler): () => void {
    const branch =
      parsePattern(pattern)?.reduce((parent, segment) => parent.getOrCreateChild(segment), this.#wildcardRoot) ??
      this.#exactRoot.getOrCreateChild(pattern)
    const subscription: Subscription<Handler> = { handler, sequence: this.#nextSequence++, active: true }
    branch.add(subscription)
    return () => {
      if (subscription.active) branch.remove(subscription)
      subscription.active = false
    }
  }

  /**
   * Returns the subscriptions that match a name: exact matches first, then patterns, each in registration order. The
   * list is a snapshot, so check `active` to skip handlers that have since been removed.
   */
  find(name: string): readonly Subscription<Handler>[] {
    const exact = this.#exactRoot.children?.get(name)?.subscriptions ?? noSubscriptions
    if (this.#wildcardRoot.children === undefined) return exact
    const branches = this.#findMatchingBranches(name)
    const wild =
      branches.length > 1
        ? branches.flatMap(({ subscriptions }) => subscriptions).sort((a, b) => a.sequence - b.sequence)
        : (branches[0]?.subscriptions ?? noSubscriptions)
    return exact.length === 0 ? wild : [...exact, ...wild]
  }

  /** Returns the branches whose patterns match a name, without duplicates. */
  #findMatchingBranches(name: string): Branch<Handler>[] {
    let branches: Branch<Handler>[] = []
    this.#lookupStep++
    this.#visit(this.#wildcardRoot, branches)
    for (let start = 0; start <= name.length && !branches.every(matchesAnySuffix);) {
      const colon = name.indexOf(':', start)
      const end = colon < 0 ? name.length : colon
      const segment = name.slice(start, end)
      const next: Branch<Handler>[] = []
      this.#lookupStep++
      for (const branch of branches) {
        if (branch.isGlobstar) this.#visit(branch, next)
        this.#visit(branch.children?.get(segment), next)
        this.#visit(branch.children?.get('*'), next)
      }
      branches = next
      start = end + 1
    }
    return branches
  }

  /** Adds a branch to the matches, along with its `**` child, because `**` can match zero segments. */
  #visit(branch: Branch<Handler> | undefined, branches: Branch<Handler>[]): void {
    if (branch === undefined || branch.visitedAtStep === this.#lookupStep) return
    branch.visitedAtStep = this.#lookupStep
    const any = branch.children?.get('**')
    const isOnlyPath =
      any !== undefined && !branch.isGlobstar && branch.children?.size === 1 && !branch.hasSubscriptions
    if (!isOnlyPath) branches.push(branch)
    this.#visit(any, branches)
  }
}

/** A registered handler. */
export interface Subscription<Handler> {
  readonly handler: Handler
  /** A sequence number that gives the registration order. */
  readonly sequence: number
  active: boolean
}

/** A trie node for one pattern segment, with the subscriptions whose patterns end at that segment. */
class Branch<Handler> {
  /** Undefined when there are no children, because a lookup in an empty `Map` would still hash the name. */
  children: Map<string, Branch<Handler>> | undefined
  /**
   * The value of the `Topics` lookup counter when this branch was last visited. It prevents duplicate visits for one
   * segment.
   */
  visitedAtStep = 0
  readonly isGlobstar: boolean
  readonly #parent: Branch<Handler> | undefined
  readonly #segment: string
  #subscriptionSet: Set<Subscription<Handler>> | undefined
  #snapshot: readonly Subscription<Handler>[] | undefined

  constructor(parent: Branch<Handler> | undefined, segment: string) {
    this.isGlobstar = segment === '**'
    this.#parent = parent
    this.#segment = segment
  }

  get hasSubscriptions(): boolean {
    return this.#subscriptionSet !== undefined
  }

  get subscriptions(): readonly Subscription<Handler>[] {
    return this.#subscriptionSet === undefined ? noSubscriptions : (this.#snapshot ??= [...this.#subscriptionSet])
  }

  getOrCreateChild(segment: string): Branch<Handler> {
    const children = (this.children ??= new Map<string, Branch<Handler>>())
    let child = children.get(segment)
    if (child === undefined) children.set(segment, (child = new Branch(this, segment)))
    return child
  }

  add(subscription: Subscription<Handler>): void {
    this.#subscriptionSet = (this.#subscriptionSet ?? new Set()).add(subscription)
    this.#snapshot = undefined
  }

  remove(subscription: Subscription<Handler>): void {
    this.#subscriptionSet?.delete(subscription)
    if (this.#subscriptionSet?.size === 0) this.#subscriptionSet = undefined
    this.#snapshot = undefined
    Branch.#prune(this)
  }

  /** Removes a branch and its ancestors if they no longer lead to any subscription. */
  static #prune<Handler>(leaf: Branch<Handler>): void {
    for (let branch = leaf; branch.#parent && !branch.children && !branch.hasSubscriptions; branch = branch.#parent) {
      branch.#parent.children?.delete(branch.#segment)
      if (branch.#parent.children?.size === 0) branch.#parent.children = undefined
    }
  }
}

const noSubscriptions: readonly never[] = []

/** Whether a branch is a trailing `**`, which matches the rest of any name. */
function matchesAnySuffix({ isGlobstar, children }: Branch<unknown>): boolean {
  return isGlobstar && children === undefined
}

/** Splits a pattern into segments, or returns undefined if it has no wildcards. */
function parsePattern(pattern: string): string[] | undefined {
  const segments = pattern.split(':').filter((segment, i, all) => segment !== '**' || all[i - 1] !== '**')
  return segments.includes('*') || segments.includes('**') ? segments : undefined
}

/** Compiles a pattern into a predicate for names, or returns undefined if it has no wildcards. */
export function compilePattern(pattern: string): ((name: string) => boolean) | undefined {
  if (parsePattern(pattern) === undefined) return undefined
  const topics = new Topics<undefined>()
  topics.add(pattern, undefined)
  return (name) => topics.find(name).length > 0
}
