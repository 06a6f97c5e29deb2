import { TelepathineError } from '../common/errors.js'
import { formatAddress, hasLoopbackHost, parseAddress, parseHost } from '../net/address/address.js'
import type { Transport } from '../net/transport.js'
import { hasHostName, type SeedAddresses } from './seed-addresses.js'

/**
 * A peer on a loopback address can't have a seed on another machine. Nobody there could dial it, and a second such peer
 * could have the same name. A loopback seed is always accepted, because it can be a tunnel or be in the address map.
 */
export class LoopbackCheck {
  readonly #seeds: SeedAddresses
  readonly #transport: Transport

  constructor(seeds: SeedAddresses, transport: Transport) {
    this.#seeds = seeds
    this.#transport = transport
  }

  /**
   * Checks the seeds of the peer called `name`, except those that have a hostname.
   *
   * @throws TelepathineError `ERR_ADDRESS`
   */
  check(name: string, seeds: readonly string[]): void {
    if (!hasLoopbackHost(name)) return
    const remote = seeds.find((seed) => !hasLoopbackHost(seed) && this.#isRemote(seed))
    if (remote === undefined) return
    const cause = `the seed ${remote} is on another machine, which cannot reach this peer at ${parseAddress(name).host}`
    throw new TelepathineError(
      'ERR_ADDRESS',
      `${cause}: set address to this machine's address or to 'auto', and set a network key`,
    )
  }

  /** Like {@link LoopbackCheck.check}, but also resolves hostnames, which a seed function can return. */
  async checkResolved(name: string, seeds: readonly string[]): Promise<void> {
    if (!hasLoopbackHost(name)) return
    this.check(name, seeds)
    const targets = seeds.flatMap((seed) => (hasHostName(seed) && this.#seeds.hostNameTarget(seed)) || [])
    const checks = targets.map(async ({ host, port }) => {
      const hosts = (await this.#transport.addressesOf?.(host).catch(() => undefined)) ?? []
      this.check(
        name,
        hosts.map((each) => formatAddress(parseHost(each), port)),
      )
    })
    await Promise.all(checks)
  }

  #isRemote(seed: string): boolean {
    const isResolved = this.#seeds.hostNameTarget(seed) === undefined
    return isResolved && this.#transport.isLocalHost?.(this.#seeds.dialTarget(seed).host) === false
  }
}
