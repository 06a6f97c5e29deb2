/** Validates and stores the seeds that the user provides. `gossip/joining/seeds.ts` dials them. */
import { invalidArgument } from '../common/arguments.js'
import {
  type Address,
  createAddressMapper,
  ipFamily,
  formatAddress,
  isLoopback,
  parseAddress,
} from '../net/address/address.js'

/**
 * Returns the current seed addresses, each as `host:port` or `[v6]:port`. The list can include the peer's own address.
 * The peer calls this function every 5 s, and keeps using the previous list if it throws, rejects or takes more than
 * 30 s.
 */
export type SeedFunction = () => readonly string[] | PromiseLike<readonly string[]>

/** The seed addresses through which a peer joins its cluster, in canonical form. */
export class SeedAddresses {
  readonly #addresses = new Set<string>()
  /** The seeds that were passed to the peer's constructor. */
  readonly #initialSeeds = new Set<string>()
  readonly #applyAddressMap: ReturnType<typeof createAddressMapper>
  #seedFunction: SeedFunction | undefined
  /** The most recent result of the seed function. */
  #functionResult: readonly string[] = []
  /** Whether any seed, including those from the seed function, has ever used a hostname other than `localhost`. */
  hasHostName = false
  /** Additional hosts on which this peer listens. */
  ownHosts: ReadonlySet<string> = new Set()

  constructor(addressMap: Readonly<Record<string, string>>) {
    this.#applyAddressMap = createAddressMapper(addressMap)
  }

  /**
   * Sets the seeds that were passed to the peer's constructor.
   * @throws TelepathineError `ERR_ADDRESS`
   */
  setInitial(seeds: readonly string[] | SeedFunction): void {
    if (typeof seeds === 'function') this.#seedFunction = seeds
    else for (const seed of seeds) this.#initialSeeds.add(this.add(seed))
  }

  isInitial(address: string): boolean {
    return this.#initialSeeds.has(address)
  }

  get hasFunction(): boolean {
    return this.#seedFunction !== undefined
  }

  /** Calls the seed function and validates its result. Returns an empty list if there is no function. */
  async callFunction(): Promise<string[]> {
    const list = this.#seedFunction
    const listed: unknown = list === undefined ? [] : await list()
    if (!Array.isArray(listed)) throw invalidArgument('its result', listed, 'an array of addresses', 'ERR_ADDRESS')
    const addresses = [...new Set(Array.from(listed, parseSeed))]
    this.#functionResult = addresses
    this.hasHostName ||= addresses.some(hasHostName)
    return addresses
  }

  /**
   * Adds `host:port`, `:port` (127.0.0.1) or `[v6]:port`, and returns its canonical form.
   * @throws TelepathineError `ERR_ADDRESS`
   */
  add(seed: unknown): string {
    const address = parseSeed(seed)
    this.#addresses.add(address)
    this.hasHostName ||= hasHostName(address)
    return address
  }

  /** Returns the initial and added seeds, except those that point to the peer called `name`. */
  allExceptOwn(name: string): string[] {
    return [...this.#addresses].filter((address) => !this.isOwn(address, name))
  }

  /** Whether any seed points to the peer called `name`. */
  includes(name: string): boolean {
    return [...this.#addresses, ...this.#functionResult].some((address) => this.isOwn(address, name))
  }

  /** Returns the initial and added seeds, for use before the peer's name is known. */
  all(): string[] {
    return [...this.#addresses]
  }

  /** Returns the host and port to dial for an address, after applying the address map. */
  dialTarget(address: string): Address {
    return this.#applyAddressMap(parseAddress(address))
  }

  /** Returns the hostname and port to dial for a seed, or undefined if the host is an IP address or `localhost`. */
  hostNameTarget(seed: string): Address | undefined {
    const target = this.dialTarget(seed)
    return isHostName(target.host) ? target : undefined
  }

  /**
   * Whether an address points to the peer called `name`, either directly, through the address map or as `localhost`.
   */
  isOwn(address: string, name: string): boolean {
    const own = parseAddress(name)
    const given = parseAddress(address)
    const isOwnHost = (host: string): boolean =>
      host === own.host || this.ownHosts.has(host) || (host === 'localhost' && isLoopback(own.host))
    return [given, this.#applyAddressMap(given)].some(({ host, port }) => port === own.port && isOwnHost(host))
  }
}

/** Whether an address uses a hostname other than `localhost`, rather than an IP address. */
export function hasHostName(address: string): boolean {
  return isHostName(parseAddress(address).host)
}

function isHostName(host: string): boolean {
  return ipFamily(host) === 0 && !isLoopback(host)
}

/**
 * Returns the canonical form of a seed. Surrounding whitespace is ignored, because seeds often come from a
 * comma-separated list.
 * @throws TelepathineError `ERR_ADDRESS`
 */
export function parseSeed(seed: unknown): string {
  const { host, port } = parseAddress(typeof seed === 'string' ? seed.trim() : seed, 1)
  return formatAddress(host, port)
}

/** Splits a comma-separated list of seeds, such as one from an environment variable. Empty items are ignored. */
export function splitSeeds(text: string): string[] {
  // A string with `@` is invalid and probably contains credentials. Don't split it, because the error message can
  // redact a complete login, but not a fragment of a password.
  if (text.replaceAll(/\[[^[\]]*\]/g, '').includes('@')) return [text]
  return text.split(',').filter((seed) => seed.trim() !== '')
}
