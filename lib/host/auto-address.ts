import { createRefTimers } from '../common/async/timers.js'
import { raceTimeout } from '../common/async/wait.js'
import { onSeedHint, type SeedHint } from '../common/seed-hints.js'
import { errorCodeOf } from '../common/thrown.js'
import { type Clock, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import { type Address, ipFamily, isLoopback, isUnspecified, parseHost } from '../net/address/address.js'
import { type LocalAddresses, localAddresses } from '../net/address/local-addresses.js'
import type { Transport } from '../net/transport.js'
import type { SeedAddresses } from './seed-addresses.js'
import { seedFunctionError } from './seed-function-poller.js'
import { seedPollIntervalMs } from './seed-lookups.js'

/**
 * How long to keep trying to detect the address, if the peer has seeds. A seed's hostname might not resolve until some
 * time after the first peer has started.
 */
const detectionTimeoutMs = 30_000
const retryDelayMs = 1_000
/** Maximum number of hostnames to look up, and of routes to try, in one attempt. */
const maxCandidates = 16
/** Matches link-local addresses, which are skipped because some or all other machines can't reach them. */
const linkLocalPattern = /^(?:169\.254\.|fe[89ab].:)/

/** The dependencies of {@link findOwnAddress}. */
export interface OwnAddressDeps {
  readonly seeds: SeedAddresses
  readonly transport: Pick<Transport, 'addressesOf'>
  readonly clock: Clock
  /** The `bind` option. If it is a specific IP address, it is used as the peer's address. */
  readonly bind: string
  readonly port: number
  readonly signal: AbortSignal
  readonly local?: LocalAddresses
}

/**
 * Detects the address of a peer with `address: 'auto'`. It prefers a local address that appears in the seeds, and then
 * the source address of the route to a seed or to the database behind `queue.peers()`. If no seed has an address, it
 * falls back to the machine's only non-loopback address. It never guesses among several interfaces.
 *
 * @throws TelepathineError `ERR_ADDRESS` if no address is found in time, or `ERR_STOPPED` if `signal` is aborted
 */
export async function findOwnAddress(deps: OwnAddressDeps): Promise<string> {
  const { seeds, clock, bind, local = localAddresses } = deps
  if (ipFamily(bind) !== 0 && !isUnspecified(bind)) return bind
  const isUsable = (host: string): boolean =>
    !linkLocalPattern.test(host) && (bind !== '0.0.0.0' || ipFamily(host) === 4)
  const giveUpAt = clock.now() + (seeds.hasFunction || seeds.all().length > 0 ? detectionTimeoutMs : 0)
  for (;;) {
    const resolved: ResolvedSeeds = { addresses: [], source: undefined, problem: undefined }
    const isDone = resolveSeeds(deps, resolved)
    const hasEnded = await waitFor(deps, seedPollIntervalMs, isDone)
    // An unresponsive DNS server must not delay startup, so keep waiting only if no seed has resolved yet.
    if (!hasEnded && resolved.addresses.length === 0) await waitFor(deps, giveUpAt - clock.now(), isDone)
    const own = local.all().filter(isUsable)
    const found = await chooseAddress(
      resolved.addresses.filter(({ host }) => isUsable(host)),
      resolved.source !== undefined && isUsable(resolved.source) ? resolved.source : undefined,
      own,
      deps.port,
      local,
    )
    if (found !== undefined && isUsable(found)) {
      if (isUnspecified(bind)) seeds.ownHosts = new Set(own)
      return found
    }
    if (clock.now() >= giveUpAt) throw addressNotFoundError(resolved, own)
    await waitFor(deps, retryDelayMs, new Promise(() => undefined))
  }
}

/** The seed IP addresses resolved so far, and the reason if some couldn't be resolved. */
interface ResolvedSeeds {
  readonly addresses: Address[]
  /** The local address that is used to reach the queue's database, if the seed function calls `queue.peers()`. */
  source: string | undefined
  problem: string | undefined
}

async function resolveSeeds({ seeds, transport }: OwnAddressDeps, resolved: ResolvedSeeds): Promise<void> {
  const resolve = async (given: readonly string[]): Promise<void> => {
    const names: Address[] = []
    for (const target of given.map((address) => seeds.dialTarget(address))) {
      ;(ipFamily(target.host) === 0 ? names : resolved.addresses).push(target)
    }
    await Promise.all(
      names.slice(0, maxCandidates).map(async ({ host, port }) => {
        try {
          const hosts = (await transport.addressesOf?.(host)) ?? []
          for (const each of hosts) resolved.addresses.push({ host: parseHost(each), port })
        } catch (error) {
          resolved.problem = `the lookup of ${host} failed (${String(errorCodeOf(error))})`
        }
      }),
    )
  }
  const call = async (): Promise<void> => {
    let hint: SeedHint | undefined
    const stopListening = onSeedHint((given) => (hint = given))
    const listed = await seeds.callFunction().finally(stopListening)
    const source = await hint?.localAddress()
    if (source !== undefined) resolved.source = parseHost(source.replace(/%.*/, ''))
    await resolve(listed)
  }
  await Promise.all([
    resolve(seeds.all()),
    call().catch((error: unknown) => (resolved.problem = seedFunctionError(error).message)),
  ])
}

async function chooseAddress(
  listed: readonly Address[],
  toDatabase: string | undefined,
  own: readonly string[],
  port: number,
  local: LocalAddresses,
): Promise<string | undefined> {
  // Prefer non-loopback seeds, because a hosts file can map the machine's own name to a loopback address.
  const remote = listed.filter(({ host }) => !isLoopback(host))
  if (remote.length === 0 && toDatabase !== undefined) return toDatabase
  // Sort so that all peers prefer the same address family, regardless of the order of their DNS responses.
  const targets = (remote.length > 0 ? remote : listed).toSorted((a, b) => ipFamily(a.host) - ipFamily(b.host))
  const here = targets.filter(({ host }) => own.includes(host))
  if (here.length > 0) return (here.find((each) => each.port === port) ?? here[0])?.host
  for (const family of [4, 6]) {
    for (const target of targets.filter(({ host }) => ipFamily(host) === family).slice(0, maxCandidates)) {
      const source = await local.sourceAddressFor(target)
      if (source !== undefined && !linkLocalPattern.test(source)) return source
    }
  }
  const external = own.filter((host) => !isLoopback(host))
  return listed.length === 0 && external.length === 1 ? external[0] : undefined
}

/** Waits up to `ms` for `done`. Returns false on timeout. */
async function waitFor({ clock, signal }: OwnAddressDeps, ms: number, done: Promise<void>): Promise<boolean> {
  // Use timers that keep the process alive, because the system clock's timers are unref'd and no socket is open yet.
  const timers = clock === systemClock ? createRefTimers(clock) : clock
  const isDone = await raceTimeout(
    timers,
    ms,
    done.then(() => true),
    signal,
  )
  if (signal.aborted) throw new TelepathineError('ERR_STOPPED', 'stopped while starting')
  return isDone === true
}

function addressNotFoundError(
  { addresses: [first], problem }: ResolvedSeeds,
  own: readonly string[],
): TelepathineError {
  const cause =
    first === undefined ? (problem ?? 'no seed resolves to an address') : `there is no route to ${first.host}`
  const external = own.filter((host) => !isLoopback(host))
  const remedy = external.length > 0 ? `or set address to one of ${external.join(', ')}` : "and this machine's network"
  const message = `option address auto found no address: ${cause}; check the seeds, ${remedy}`
  return new TelepathineError('ERR_ADDRESS', message)
}
