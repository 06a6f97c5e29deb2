import type { Notice } from '../gossip/effects.js'
import { systemKey } from '../peer/names.js'
import { listingKeyPrefix, ListingStatus, parseOrigin, type InputOrigin } from './listing.js'
import { ancestorDirs } from './name.js'

/** The list of file names that one run of a `FileInput` on another peer has published. */
interface RemoteListing {
  readonly peer: string
  readonly origin: InputOrigin
  isComplete: boolean
  readonly entries: Map<string, number>
  /** Maps the ID in each advertisement's key to the file name in its value. */
  readonly names: Map<string, string>
}

/**
 * Identifies the peer and the `FileInput` run that published a file. `origin` is undefined if the file came from a
 * {@link FileSync}.
 */
export interface FileSource {
  readonly peer: string
  readonly origin?: string | undefined
}

/** Callbacks for changes in {@link RemoteListings}. */
export interface RemoteListingHandlers {
  /** Called when a peer removes a file from its listing, or marks the file as deleted. */
  onUnlisted(name: string, peer: string): void
  /** Called when a `FileInput` has finished listing its existing files. */
  onComplete(): void
}

/**
 * Tracks the file listings that other peers publish (see {@link Listing}). Bounded by the size of those peers' state.
 */
export class RemoteListings {
  readonly #listingPrefix: string
  readonly #handlers: RemoteListingHandlers
  readonly #listings = new Map<string, RemoteListing>()

  constructor(keyPrefix: string, handlers: RemoteListingHandlers) {
    this.#listingPrefix = systemKey(listingKeyPrefix(keyPrefix))
    this.#handlers = handlers
  }

  /** Handles an internal gossip event. If a listing's key was set or deleted, updates that listing. */
  handleGossipEvent(notice: Notice): void {
    if ((notice.kind !== 'set' && notice.kind !== 'delete') || !notice.key.startsWith(this.#listingPrefix)) return
    const { peer } = notice
    const [origin, id] = notice.key.slice(this.#listingPrefix.length).split(' ')
    const listing = this.#getOrCreateListing({ peer, origin })
    if (!listing) return
    if (id === undefined) {
      listing.isComplete = notice.kind === 'set'
      if (listing.isComplete) this.#handlers.onComplete()
    } else if (notice.kind === 'set') {
      const [listed = ListingStatus.present] = notice.value
      const name = Buffer.from(notice.value.subarray(1)).toString()
      listing.names.set(id, name)
      listing.entries.set(name, listed)
      if (listed === ListingStatus.deleted) this.#handlers.onUnlisted(name, peer)
    } else {
      const name = listing.names.get(id)
      listing.names.delete(id)
      if (name !== undefined && listing.entries.delete(name)) this.#handlers.onUnlisted(name, peer)
    }
    if (!listing.isComplete && listing.names.size === 0) this.#listings.delete(`${peer} ${origin}`)
  }

  /**
   * Returns the listing for a peer and origin, creating it if necessary. Returns undefined if the origin is invalid.
   */
  #getOrCreateListing({ peer, origin: encodedOrigin }: FileSource): RemoteListing | undefined {
    const known = this.#listings.get(`${peer} ${encodedOrigin}`)
    const origin = known ? undefined : parseOrigin(encodedOrigin)
    if (!origin) return known
    const listing: RemoteListing = { peer, origin, isComplete: false, entries: new Map(), names: new Map() }
    this.#listings.set(`${peer} ${encodedOrigin}`, listing)
    return listing
  }

  /** Removes one peer's listings, or all listings if `peer` is omitted. */
  remove(peer?: string): void {
    for (const [id, listing] of this.#listings)
      if (peer === undefined || listing.peer === peer) this.#listings.delete(id)
  }

  /**
   * Whether a file from a departed peer is obsolete. This is decided by the `FileInput` instances on other peers that
   * are alive or started more recently. The file is obsolete if one of them has the same `source` option as the file's
   * sender, or has marked the file as deleted.
   */
  isSuperseded(name: string, { peer, origin: encodedOrigin }: FileSource, live: ReadonlySet<string>): boolean {
    const origin = parseOrigin(encodedOrigin)
    return [...this.#listings.values()].some((listing) => {
      if (listing.peer === peer) return false
      const isLater = live.has(listing.peer) || listing.origin.since > (origin?.since ?? 0)
      return (
        isLater && (listing.origin.source === origin?.source || listing.entries.get(name) === ListingStatus.deleted)
      )
    })
  }

  /**
   * Whether a file has been deleted. This checks the listing of the `FileInput` that published the file, or the listing
   * of that input's replacement.
   *
   * @param only if provided, only this peer's listings are considered
   */
  isDeleted(name: string, fileSource: FileSource, live: ReadonlySet<string>, only?: string): boolean {
    const listings = [...this.#listings.values()].filter((listing) => only === undefined || listing.peer === only)
    if (!live.has(fileSource.peer) && listings.some((listing) => listing.entries.get(name) === ListingStatus.deleted))
      return true
    const current = authoritativeListings(listings, fileSource, live)
    return (
      current.length > 0 && current.every((listing) => listing.isComplete && !mayIncludeFile(listing, name, fileSource))
    )
  }

  /**
   * Checks whether a file is inside a directory that its sender currently sees as empty, and that may therefore be an
   * unmounted volume. The sender is the live `FileInput` that is now responsible for the file. Returns the directory
   * and the sender's peer, or undefined if there is no such directory.
   */
  findEmptyAncestor(
    name: string,
    fileSource: FileSource,
    live: ReadonlySet<string>,
  ): { peer: string; folder: string } | undefined {
    for (const listing of authoritativeListings([...this.#listings.values()], fileSource, live)) {
      const folder = findUnknownAncestor(listing, name)
      if (folder !== undefined && !listing.entries.has(name) && live.has(listing.peer) && listing.isComplete)
        return { peer: listing.peer, folder }
    }
    return undefined
  }
}

/**
 * Returns the listings that determine whether the files from a `FileInput` still exist. The candidates are the listings
 * of inputs that have the same `source` option, or the same peer and path. Returns the candidates on live peers or, if
 * there are none, the most recently started one.
 */
function authoritativeListings(
  listings: readonly RemoteListing[],
  { peer, origin: encodedOrigin }: FileSource,
  live: ReadonlySet<string>,
): RemoteListing[] {
  const origin = parseOrigin(encodedOrigin)
  if (!origin) return []
  const related = listings.filter(
    ({ peer: other, origin: { source, pathHash } }) =>
      source === origin.source || (other === peer && pathHash === origin.pathHash),
  )
  const latest = Math.max(origin.since, ...related.map((listing) => listing.origin.since))
  const running = related.filter((listing) => live.has(listing.peer))
  return running.length > 0 ? running : related.filter((listing) => listing.origin.since === latest)
}

/**
 * Whether a listing might include a file, either by name or because it lists an ancestor directory as having unknown
 * contents. Ancestor directories are ignored if the listing belongs to the `FileInput` that published the file, because
 * that input always lists the file by name.
 */
function mayIncludeFile(listing: RemoteListing, name: string, { peer, origin }: FileSource): boolean {
  if (listing.entries.get(name) === ListingStatus.present) return true
  const isOwn = listing.peer === peer && listing.origin.since === parseOrigin(origin)?.since
  return !isOwn && findUnknownAncestor(listing, name) !== undefined
}

function findUnknownAncestor({ entries }: RemoteListing, name: string): string | undefined {
  return ancestorDirs(name).find((folder) => entries.has(`${folder}/`))
}
