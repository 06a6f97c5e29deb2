/**
 * All that depends on how EventEmitter2 stores listeners. Through its public interface, each removal and each list of
 * names visits every listener, so a listener for each room or request would take quadratic time.
 */
import type { event, EventEmitter2, eventNS } from 'eventemitter2'

/** The branches for the next segment of a name. Under {@link listenersKey} it has the listeners instead. */
interface Branch {
  [segment: event]: Branch | null | undefined
}

type Removal = (path: event[]) => void

/** A private name in EventEmitter2's tree. A test fails if it changes. */
const listenersKey = '_listeners'
/** Marks a segment that EventEmitter2 would misread. */
const mark = '\0'

/** Reads and prunes the tree of an EventEmitter2 with wildcards. */
export class ListenerTree {
  readonly #owner: { listenerTree: Branch }
  /** Keys that a branch had when they were last listed. */
  readonly #listed = new WeakMap<Branch, event[]>()

  constructor(owner: EventEmitter2) {
    this.#owner = owner as unknown as { listenerTree: Branch }
  }

  /** Whether `family:name`, or any name in the family, may have a listener. May be true without one. */
  mayMatch(family: string, name: string | undefined): boolean {
    const root = this.#owner.listenerTree
    if (hasWildcard(root)) return true
    let branch = root[family]
    if (name === undefined) return branch !== undefined
    // no `split`: this runs for each key, and most end at their first segment
    for (let from = 0; branch;) {
      if (from > name.length || hasWildcard(branch)) return true
      const colon = name.indexOf(':', from)
      const to = colon < 0 ? name.length : colon
      branch = branch[safeSegment(name.slice(from, to))]
      from = to + 1
    }
    return false
  }

  /** The segments of each name with listeners. EventEmitter2's own list has duplicates, and names without any. */
  names(): event[][] {
    return namesIn(this.#owner.listenerTree, [])
  }

  /** Runs one of EventEmitter2's removals. With a pattern, it also applies to the names that match. */
  remove(name: event | eventNS, removal: Removal): void {
    const path = segmentsOf(name).map(safeSegment)
    const root = this.#owner.listenerTree
    const own = path.reduce<Branch[string]>((branch, segment) => branch?.[segment], root)
    const before = own && listenerCount(own)
    this.#removeBelow(root, path, removal)
    // EventEmitter2 stops at the first match with several listeners, which can come before the pattern's own.
    if (own && listenerCount(own) === before) this.#removeBelow(own, [], removal)
    this.#prune(root, path, 0)
  }

  /**
   * Avoids EventEmitter2's sweep of the whole tree. It follows a name through inherited properties, but sweeps only own
   * ones. So it gets a root that inherits its only branch.
   */
  #removeBelow(tree: Branch, path: readonly event[], removal: Removal): void {
    const root = this.#owner.listenerTree
    this.#owner.listenerTree = Object.create({ tree }) as Branch
    try {
      removal(['tree', ...path])
    } finally {
      this.#owner.listenerTree = root
    }
  }

  /** Drops the empty branches that a path reaches. */
  #prune(branch: Branch, path: readonly event[], at: number): void {
    // `removeAllListeners` leaves a null
    if (branch[listenersKey] === null) Reflect.deleteProperty(branch, listenersKey)
    const segment = path[at]
    if (segment === undefined) return
    for (const key of isWildcard(segment) ? Reflect.ownKeys(branch) : [segment]) {
      const child = branch[key]
      if (!child || key === listenersKey) continue
      this.#prune(child, path, segment === '**' ? at : at + 1)
      if (this.#isEmpty(child)) Reflect.deleteProperty(branch, key)
    }
  }

  /** V8 lists all keys of an object even to give the first. So a list is used until none of its keys is left. */
  #isEmpty(branch: Branch): boolean {
    if (branch[listenersKey]) return false
    const listed = this.#listed.get(branch) ?? []
    for (; listed.length > 0; listed.pop()) if (branch[listed.at(-1) as event]) return false
    const keys = Reflect.ownKeys(branch)
    if (keys.length > 1) this.#listed.set(branch, keys)
    return keys.length === 0
  }
}

function listenerCount(branch: Branch): number {
  const listeners = branch[listenersKey] ?? []
  return Array.isArray(listeners) ? listeners.length : 1
}

/** The newest first, as in EventEmitter2. */
function namesIn(branch: Branch, path: event[]): event[][] {
  return Reflect.ownKeys(branch)
    .reverse()
    .flatMap((key) => (key === listenersKey ? [path] : namesIn(branch[key] as Branch, [...path, unmarked(key)])))
}

function isWildcard(segment: event): boolean {
  return segment === '*' || segment === '**'
}

function hasWildcard(branch: Branch): boolean {
  return branch['*'] !== undefined || branch['**'] !== undefined
}

function isTreacherous(segment: unknown): segment is string {
  return typeof segment === 'string' && (segment === listenersKey || segment in Object.prototype)
}

function safeSegment(segment: event): event {
  return isTreacherous(segment) ? `${mark}${segment}` : segment
}

function unmarked(segment: event): event {
  const rest = typeof segment === 'string' && segment.startsWith(mark) && segment.slice(mark.length)
  return isTreacherous(rest) ? rest : segment
}

function segmentsOf(name: event | eventNS): event[] {
  if (typeof name === 'symbol') return [name]
  return typeof name === 'string' ? name.split(':') : name
}

/** The name as the tree holds it. */
export function safe(name: event | eventNS): event | eventNS {
  const segments = segmentsOf(name)
  return segments.some(isTreacherous) ? segments.map(safeSegment) : name
}

/** The segments of a name in which `*` is an ordinary character. */
export function literalSegments(name: string): string[] {
  return name.split(':').map((segment) => (isWildcard(segment) ? `${mark}${segment}` : segment))
}
