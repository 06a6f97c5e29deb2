import { hostname } from 'node:os'
import type { PeerPort } from '../peer/port.js'
import { hashContents } from './record.js'

/** What a listing says about a name. */
export const ListingStatus = {
  /** The input has deleted a file that an ended peer still has. */
  deleted: 0,
  /** The file exists, even if it cannot be shared. A name that ends in `/` is a folder whose files are unknown. */
  present: 1,
  /**
   * A folder that was found empty and has files now. It says nothing about the files of earlier runs. Release 1.2.0
   * ignores this value; with `present` it would ignore every deletion in the folder.
   */
  partial: 2,
} as const

/** One run of a {@link FileInput}. */
export interface Origin {
  /** The same for inputs that replace each other. */
  readonly source: string
  /** Stands for the path. */
  readonly pathHash: string
  /** Start of the run, unix ms. */
  readonly since: number
}

/** Reads the text form of an origin; undefined if it is malformed. */
export function parseOrigin(text: string | undefined): Origin | undefined {
  const [, source, pathHash, since] = /^([^.]{12})\.([^.]{12})\.(\d{1,16})$/.exec(text ?? '') ?? []
  return source === undefined || pathHash === undefined ? undefined : { source, pathHash, since: Number(since) }
}

/** The beginning of the adverts of all listings for a key prefix. */
export function advertPrefix(keyPrefix: string): string {
  return `files ${shortHash(keyPrefix)} `
}

/** A short text that stands for another one. */
export function shortHash(text: string, length = 12): string {
  return hashContents(Buffer.from(text)).slice(0, length).replaceAll('/', '_').replaceAll('+', '-')
}

/** The listings of one peer. They outlast their inputs, as the keys of the files do. */
class PeerListings extends Map<string, Listing> {}

/**
 * The names in the folder of a {@link FileInput}, as adverts of its peer.
 *
 * A key also vanishes when its peer restarts, or when it exceeds a receiver's limit. So receivers take a file for
 * deleted only if a complete listing lacks it. Each name is one advert, `files <prefix> <origin> <digest>`, with a byte
 * of {@link Listed} and the name. The advert without a digest follows the first scan, and says that the listing is
 * complete. A change of a file does not rewrite its advert, which would move it behind that mark in the log.
 */
export class Listing {
  /** The {@link Origin} as text. */
  readonly origin: string
  readonly #port: PeerPort
  readonly #advertKey: string
  readonly #entries = new Map<string, number>()

  private constructor(port: PeerPort, keyPrefix: string, origin: string) {
    this.origin = origin
    this.#port = port
    this.#advertKey = advertPrefix(keyPrefix) + origin
  }

  /** The listing of an absolute path. A new input on the same peer continues that of the last one. */
  static of(port: PeerPort, keyPrefix: string, path: string, source = `${hostname()} ${path}`): Listing {
    const all = port.getOrCreate(PeerListings, () => new PeerListings())
    const id = `${shortHash(source)}.${shortHash(path)}`
    const listing = all.get(keyPrefix + id) ?? new Listing(port, keyPrefix, `${id}.${Date.now()}`)
    all.set(keyPrefix + id, listing)
    return listing
  }

  /** Names with their {@link Listed}. */
  get entries(): ReadonlyMap<string, number> {
    return this.#entries
  }

  /** Publishes an entry, or withdraws it. @throws TelepathineError `ERR_TOO_LARGE` */
  set(name: string, listed: number | undefined): void {
    if (this.#entries.get(name) === listed) return
    const value = listed === undefined ? undefined : Buffer.concat([Buffer.of(listed), Buffer.from(name)])
    this.#port.advertise(`${this.#advertKey} ${shortHash(name, 20)}`, value)
    if (listed === undefined) this.#entries.delete(name)
    else this.#entries.set(name, listed)
  }

  /** Publishes that all existing files are listed. @throws TelepathineError `ERR_TOO_LARGE` */
  markComplete(): void {
    this.#port.advertise(this.#advertKey, Buffer.of(1))
  }
}
