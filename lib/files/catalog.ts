import type { Notice } from '../gossip/effects.js'
import { systemKey } from '../peer/names.js'
import { advertPrefix, Listed, toOrigin, type Origin } from './listing.js'
import { foldersAbove } from './name.js'

/** What is known of another peer's listing. */
interface Run {
  readonly peer: string
  readonly origin: Origin
  isComplete: boolean
  readonly entries: Map<string, number>
  /** The name in each advert. */
  readonly names: Map<string, string>
}

/** The peer that shared a file, and its input. Earlier releases and {@link FileSync} have no origin. */
export interface Sharer {
  readonly peer: string
  readonly origin?: string | undefined
}

/** Receives the changes of a {@link Catalog}. */
export interface CatalogHandlers {
  /** A listing no longer has a name. */
  unlisted(name: string, peer: string): void
  /** A listing has become complete. */
  completed(): void
}

/** The listings of other peers; see {@link Listing}. Bounded by their state. */
export class Catalog {
  readonly #prefix: string
  readonly #handlers: CatalogHandlers
  readonly #runs = new Map<string, Run>()

  constructor(keyPrefix: string, handlers: CatalogHandlers) {
    this.#prefix = systemKey(advertPrefix(keyPrefix))
    this.#handlers = handlers
  }

  /** Applies a notice, if it is about a listing. */
  take(notice: Notice): void {
    if ((notice.kind !== 'set' && notice.kind !== 'delete') || !notice.key.startsWith(this.#prefix)) return
    const { peer } = notice
    const [origin, id] = notice.key.slice(this.#prefix.length).split(' ')
    const run = this.#learn({ peer, origin })
    if (!run) return
    if (id === undefined) {
      run.isComplete = notice.kind === 'set'
      if (run.isComplete) this.#handlers.completed()
    } else if (notice.kind === 'set') {
      const [listed = Listed.present] = notice.value
      const name = Buffer.from(notice.value.subarray(1)).toString()
      run.names.set(id, name)
      run.entries.set(name, listed)
      if (listed === Listed.deleted) this.#handlers.unlisted(name, peer)
    } else {
      const name = run.names.get(id)
      run.names.delete(id)
      if (name !== undefined && run.entries.delete(name)) this.#handlers.unlisted(name, peer)
    }
    if (!run.isComplete && run.names.size === 0) this.#runs.delete(`${peer} ${origin}`)
  }

  /** Notes that a run exists, and returns it. Undefined without a valid origin. */
  #learn({ peer, origin: text }: Sharer): Run | undefined {
    const known = this.#runs.get(`${peer} ${text}`)
    const origin = known ? undefined : toOrigin(text)
    if (!origin) return known
    const run: Run = { peer, origin, isComplete: false, entries: new Map(), names: new Map() }
    this.#runs.set(`${peer} ${text}`, run)
    return run
  }

  /** Forgets the runs of one peer, or of all. */
  forget(peer?: string): void {
    for (const [id, run] of this.#runs) if (peer === undefined || run.peer === peer) this.#runs.delete(id)
  }

  /** Whether another input has replaced that of an ended sharer, or has deleted this file of it. */
  isOverruled(name: string, { peer, origin: text }: Sharer, live: ReadonlySet<string>): boolean {
    const origin = toOrigin(text)
    return [...this.#runs.values()].some((run) => {
      if (run.peer === peer) return false
      const isLater = live.has(run.peer) || run.origin.since > (origin?.since ?? 0)
      return isLater && (run.origin.source === origin?.source || run.entries.get(name) === Listed.deleted)
    })
  }

  /**
   * Whether the sharer of a file, or its successor, says that the file does not exist.
   *
   * @param only the peer whose listings count; by default all do
   */
  isDeleted(name: string, sharer: Sharer, live: ReadonlySet<string>, only?: string): boolean {
    const runs = [...this.#runs.values()].filter((run) => only === undefined || run.peer === only)
    if (!live.has(sharer.peer) && runs.some((run) => run.entries.get(name) === Listed.deleted)) return true
    const current = currentRuns(runs, sharer, live)
    return current.length > 0 && current.every((run) => run.isComplete && !mayHave(run, name, sharer))
  }

  /** The folder above a file in which the live successor of its sharer sees no files. */
  unseenFolder(name: string, sharer: Sharer, live: ReadonlySet<string>): { peer: string; folder: string } | undefined {
    for (const run of currentRuns([...this.#runs.values()], sharer, live)) {
      const folder = unseenAbove(run, name)
      if (folder !== undefined && !run.entries.has(name) && live.has(run.peer) && run.isComplete)
        return { peer: run.peer, folder }
    }
    return undefined
  }
}

/** The runs whose listings decide about a sharer's files: the live ones of its source, or else the latest. */
function currentRuns(runs: readonly Run[], { peer, origin: text }: Sharer, live: ReadonlySet<string>): Run[] {
  const origin = toOrigin(text)
  if (!origin) return []
  const related = runs.filter(
    ({ peer: other, origin: { source, place } }) =>
      source === origin.source || (other === peer && place === origin.place),
  )
  const latest = Math.max(origin.since, ...related.map((run) => run.origin.since))
  const running = related.filter((run) => live.has(run.peer))
  return running.length > 0 ? running : related.filter((run) => run.origin.since === latest)
}

/** Whether a run lists a file, or a whole folder above it. A run lists each file that it has shared by name. */
function mayHave(run: Run, name: string, { peer, origin }: Sharer): boolean {
  if (run.entries.get(name) === Listed.present) return true
  const isOwn = run.peer === peer && run.origin.since === toOrigin(origin)?.since
  return !isOwn && unseenAbove(run, name) !== undefined
}

function unseenAbove({ entries }: Run, name: string): string | undefined {
  return foldersAbove(name).find((folder) => entries.has(`${folder}/`))
}
