import { keepingAlive } from '../common/async/timers.js'
import { within } from '../common/async/wait.js'
import { onSeedHint, type SeedHint } from '../common/seed-hints.js'
import { codeOf } from '../common/thrown.js'
import { type Clock, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import { type Address, familyOf, isLoopback, isUnspecified, parseHost } from '../net/address/address.js'
import { type LocalAddresses, localAddresses } from '../net/address/local-addresses.js'
import type { Transport } from '../net/transport.js'
import type { SeedAddresses } from './seed-addresses.js'
import { functionFailure } from './seed-calls.js'
import { lookEveryMs } from './seed-lookups.js'

/** A hostname may not resolve to its first peer until some time after that peer starts. */
const patienceMs = 30_000
const retryMs = 1_000
/** Most host names that are looked up, and most routes that are tried, in one attempt. */
const triesMax = 16
/** Link-local addresses are unreachable from some or all other machines. */
const linkLocal = /^(?:169\.254\.|fe[89ab].:)/

/** What {@link findOwnAddress} uses. */
export interface OwnAddressDeps {
  readonly seeds: SeedAddresses
  readonly transport: Pick<Transport, 'addressesOf'>
  readonly clock: Clock
  /** The host to listen on, if it is an IP address. */
  readonly bind: string
  readonly port: number
  readonly signal: AbortSignal
  readonly local?: LocalAddresses
}

/**
 * Finds the address of a peer with `address: 'auto'`: the local address that the seeds list, otherwise the source of
 * the route to one of them, or to the database of `queue.peers()`, otherwise the machine's only address. It never
 * guesses among several interfaces.
 *
 * @throws TelepathineError `ERR_ADDRESS` if there is none in time, `ERR_STOPPED` if `signal` aborts
 */
export async function findOwnAddress(deps: OwnAddressDeps): Promise<string> {
  const { seeds, clock, bind, local = localAddresses } = deps
  if (familyOf(bind) !== 0 && !isUnspecified(bind)) return bind
  const fits = (host: string): boolean => !linkLocal.test(host) && (bind !== '0.0.0.0' || familyOf(host) === 4)
  const giveUpAt = clock.now() + (seeds.hasFunction || seeds.all().length > 0 ? patienceMs : 0)
  for (;;) {
    const listing: Listing = { addresses: [], source: undefined, problem: undefined }
    const isDone = list(deps, listing)
    const hasEnded = await waitFor(deps, lookEveryMs, isDone)
    // One silent name server must not hold up the start, but a slow seed may be the only one.
    if (!hasEnded && listing.addresses.length === 0) await waitFor(deps, giveUpAt - clock.now(), isDone)
    const own = local.all().filter(fits)
    const found = await choose(
      listing.addresses.filter(({ host }) => fits(host)),
      listing.source !== undefined && fits(listing.source) ? listing.source : undefined,
      own,
      deps.port,
      local,
    )
    if (found !== undefined && fits(found)) {
      if (isUnspecified(bind)) seeds.ownHosts = new Set(own)
      return found
    }
    if (clock.now() >= giveUpAt) throw notFound(listing, own)
    await waitFor(deps, retryMs, new Promise(() => undefined))
  }
}

/** The IP addresses that the seeds stand for, as far as they are known, and why some are missing. */
interface Listing {
  readonly addresses: Address[]
  /** The source of the route to the database, if the seed function asks a queue. */
  source: string | undefined
  problem: string | undefined
}

async function list({ seeds, transport }: OwnAddressDeps, listing: Listing): Promise<void> {
  const resolve = async (given: readonly string[]): Promise<void> => {
    const names: Address[] = []
    for (const target of given.map((address) => seeds.targetOf(address))) {
      ;(familyOf(target.host) === 0 ? names : listing.addresses).push(target)
    }
    await Promise.all(
      names.slice(0, triesMax).map(async ({ host, port }) => {
        try {
          const hosts = (await transport.addressesOf?.(host)) ?? []
          for (const each of hosts) listing.addresses.push({ host: parseHost(each), port })
        } catch (error) {
          listing.problem = `the lookup of ${host} failed (${String(codeOf(error))})`
        }
      }),
    )
  }
  const call = async (): Promise<void> => {
    let hint: SeedHint | undefined
    const stopListening = onSeedHint((given) => (hint = given))
    const listed = await seeds.call().finally(stopListening)
    const source = await hint?.localAddress()
    if (source !== undefined) listing.source = parseHost(source.replace(/%.*/, ''))
    await resolve(listed)
  }
  await Promise.all([
    resolve(seeds.all()),
    call().catch((error: unknown) => (listing.problem = functionFailure(error).message)),
  ])
}

async function choose(
  listed: readonly Address[],
  toDatabase: string | undefined,
  own: readonly string[],
  port: number,
  local: LocalAddresses,
): Promise<string | undefined> {
  // A hosts file may give loopback for the machine's own name.
  const remote = listed.filter(({ host }) => !isLoopback(host))
  if (remote.length === 0 && toDatabase !== undefined) return toDatabase
  // All peers prefer the same family, whatever the order of their answers.
  const targets = (remote.length > 0 ? remote : listed).toSorted((a, b) => familyOf(a.host) - familyOf(b.host))
  const here = targets.filter(({ host }) => own.includes(host))
  if (here.length > 0) return (here.find((each) => each.port === port) ?? here[0])?.host
  for (const family of [4, 6]) {
    for (const target of targets.filter(({ host }) => familyOf(host) === family).slice(0, triesMax)) {
      const source = await local.sourceOf(target)
      if (source !== undefined && !linkLocal.test(source)) return source
    }
  }
  const outer = own.filter((host) => !isLoopback(host))
  return listed.length === 0 && outer.length === 1 ? outer[0] : undefined
}

/** Waits up to `ms` for `done`. Returns false on timeout. */
async function waitFor({ clock, signal }: OwnAddressDeps, ms: number, done: Promise<void>): Promise<boolean> {
  // No socket is open yet, and the clock's timers don't keep the process alive.
  const timers = clock === systemClock ? keepingAlive(clock) : clock
  const hasCome = await within(
    timers,
    ms,
    done.then(() => true),
    signal,
  )
  if (signal.aborted) throw new TelepathineError('ERR_STOPPED', 'stopped while starting')
  return hasCome === true
}

function notFound({ addresses: [first], problem }: Listing, own: readonly string[]): TelepathineError {
  const cause =
    first === undefined ? (problem ?? 'no seed resolves to an address') : `there is no route to ${first.host}`
  const outer = own.filter((host) => !isLoopback(host))
  const remedy = outer.length > 0 ? `or set address to one of ${outer.join(', ')}` : "and this machine's network"
  const message = `option address auto found no address: ${cause}; check the seeds, ${remedy}`
  return new TelepathineError('ERR_ADDRESS', message)
}
