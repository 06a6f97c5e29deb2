import { hostname } from 'node:os'
import type { PeerPort } from '../peer/port.js'
import { hashContents } from './record.js'

/** The status of a file or directory in a {@link Listing}. */
export const ListingStatus = {
  /** The file has been deleted from the `FileInput`'s directory, but a departed peer's keys still include it. */
  deleted: 0,
  /**
   * The file exists, even if it can't be published. A name that ends in `/` is a directory whose contents are unknown.
   */
  present: 1,
} as const

/** Identifies one run of a {@link FileInput}. */
export interface InputOrigin {
  /** A hash of the `source` option. A `FileInput` replaces earlier inputs that have the same `source`. */
  readonly source: string
  /** A hash of the input's path. */
  readonly pathHash: string
  /** When the `FileInput` started, in Unix ms. */
  readonly since: number
}

/** Parses an origin from its string form. Returns undefined if it is malformed. */
export function parseOrigin(text: string | undefined): InputOrigin | undefined {
  const [, source, pathHash, since] = /^([^.]{12})\.([^.]{12})\.(\d{1,16})$/.exec(text ?? '') ?? []
  return source === undefined || pathHash === undefined ? undefined : { source, pathHash, since: Number(since) }
}

/** Returns the common prefix of the advertisement keys of all listings that use the given `keyPrefix` option. */
export function listingKeyPrefix(keyPrefix: string): string {
  return `files ${shortHash(keyPrefix)} `
}

/** Returns a short, URL-safe hash of a string. */
export function shortHash(text: string, length = 12): string {
  return hashContents(Buffer.from(text)).slice(0, length).replaceAll('/', '_').replaceAll('+', '-')
}

/** One peer's listings. Like the published files, a listing remains after its `FileInput` has closed. */
class PeerListings extends Map<string, Listing> {}

/**
 * Publishes the names of the files in a {@link FileInput}'s directory, as advertisements (internal per-peer keys).
 *
 * A missing file key doesn't prove a deletion, because the key also disappears when its peer restarts, or when it
 * exceeds a receiver's limit. Receivers therefore treat a file as deleted only if it is missing from a complete
 * listing.
 *
 * Each name has its own advertisement, `files <prefix> <origin> <hash>`, whose value is a {@link ListingStatus} byte
 * followed by the name. After the first scan, an advertisement without a hash marks the listing as complete. Changing a
 * file doesn't rewrite its advertisement, because that would move it after the completion marker in the peer's log.
 */
export class Listing {
  /** The {@link InputOrigin}, encoded as a string. */
  readonly origin: string
  readonly #port: PeerPort
  readonly #advertisementKey: string
  readonly #entries = new Map<string, number>()

  private constructor(port: PeerPort, keyPrefix: string, origin: string) {
    this.origin = origin
    this.#port = port
    this.#advertisementKey = listingKeyPrefix(keyPrefix) + origin
  }

  /** Returns the listing for an absolute path. A new input on the same peer reuses the previous input's listing. */
  static of(port: PeerPort, keyPrefix: string, path: string, source = `${hostname()} ${path}`): Listing {
    const all = port.getOrCreate(PeerListings, () => new PeerListings())
    const id = `${shortHash(source)}.${shortHash(path)}`
    const listing = all.get(keyPrefix + id) ?? new Listing(port, keyPrefix, `${id}.${Date.now()}`)
    all.set(keyPrefix + id, listing)
    return listing
  }

  /** Maps each name to its {@link ListingStatus}. */
  get entries(): ReadonlyMap<string, number> {
    return this.#entries
  }

  /**
   * Publishes the status of a file or directory, or removes its entry if `status` is undefined.
   *
   * @throws TelepathineError `ERR_TOO_LARGE`
   */
  set(name: string, status: number | undefined): void {
    if (this.#entries.get(name) === status) return
    const value = status === undefined ? undefined : Buffer.concat([Buffer.of(status), Buffer.from(name)])
    this.#port.advertise(`${this.#advertisementKey} ${shortHash(name, 20)}`, value)
    if (status === undefined) this.#entries.delete(name)
    else this.#entries.set(name, status)
  }

  /**
   * Marks the listing as complete, which tells receivers that it includes all existing files.
   *
   * @throws TelepathineError `ERR_TOO_LARGE`
   */
  markComplete(): void {
    this.#port.advertise(this.#advertisementKey, Buffer.of(1))
  }
}
