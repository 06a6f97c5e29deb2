/** Gets addresses from the user's seed function. `gossip/joining/seeds.ts` dials them. */
import type { Clock } from '../common/time/clock.js'
import { describeValue } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'
import { onSeedHint, type SeedHint, type SeedResult } from '../common/seed-hints.js'
import { errorCodeOf } from '../common/thrown.js'
import type { SeedAddresses } from './seed-addresses.js'
import { seedPollIntervalMs, initialRetryDelayMs } from './seed-lookups.js'

/** A call to the seed function times out after this many polling intervals. */
const callTimeoutInPolls = 6
/**
 * This peer is reported as missing from `queue.peers()` only after this many consecutive calls, because the first calls
 * can happen before a dispatcher has registered it.
 */
const minCallsMissingSelf = 3
/**
 * How long a process stays in `queue.peers()` without renewing its lease. If a process is killed and restarted at the
 * same address, it is listed twice for up to this long.
 */
const queueLeaseMs = 10_000

/** Dependencies of {@link SeedFunctionPoller}. */
export interface SeedFunctionPollerDeps {
  /** This peer's name. */
  readonly name: string
  readonly seeds: SeedAddresses
  readonly clock: Clock
  /**
   * Called with true while the seed function has yet to return its first list of addresses, and with false afterwards.
   */
  setBusy(isBusy: boolean): void
  /** Receives the current addresses, excluding the peer's own. */
  onAddresses(addresses: readonly string[]): void
  /** Called when the function fails. Consecutive failures are reported only once. */
  onError(error: Error): void
}

/**
 * Polls the seed function for the duration of one incarnation, one call at a time. If a call fails, the previous
 * addresses are kept.
 */
export class SeedFunctionPoller {
  /** The result of the last successful call, excluding the peer's own addresses. */
  addresses: readonly string[] = []
  result: SeedResult = 'failed'
  /** Whether the latest call has returned a list, or has found that DNS has no such record. */
  isResponding = false
  /** The error of the latest call, if it failed. */
  error: Error | undefined
  /**
   * Whether the peer is shutting down. Failures aren't reported then, because the queue that the seed function queries
   * may be closed.
   */
  isStopping = false
  readonly #deps: SeedFunctionPollerDeps
  /** The in-flight call to the seed function, with the number of polling intervals that it has been pending. */
  #pendingCall: { elapsedIntervals: number; isOutdated: boolean } | undefined
  /** The number of consecutive calls in which `queue.peers()` didn't include this peer. */
  #callsMissingSelf = 0
  /** When `queue.peers()` started listing this peer's name more than once, or Infinity if it doesn't. */
  #listedTwiceSince = Infinity
  #hasSucceeded = false
  #isPollingStopped = false
  /** The delay before the next retry. These faster retries are used only until a call has succeeded. */
  #retryDelayMs = initialRetryDelayMs
  #unsubscribeHints: (() => void) | undefined
  #cancelRetry: (() => void) | undefined
  #cancelTimer: (() => void) | undefined

  constructor(deps: SeedFunctionPollerDeps) {
    this.#deps = deps
  }

  start(): void {
    this.#cancelTimer = this.#deps.clock.after(seedPollIntervalMs, () => this.start())
    if (this.#pendingCall !== undefined && ++this.#pendingCall.elapsedIntervals < callTimeoutInPolls) return
    const isOverdue = this.#pendingCall !== undefined
    void this.#poll()
    if (isOverdue)
      this.#handleFailure(new Error(`no result within ${(callTimeoutInPolls * seedPollIntervalMs) / 1_000} s`))
  }

  /** Calls the function immediately, or as soon as the in-flight call has finished. */
  refresh(): void {
    if (this.#isPollingStopped) return
    if (this.#pendingCall === undefined) void this.#poll()
    else this.#pendingCall.isOutdated = true
  }

  /** Stops making new calls. The result of a pending call is still used. */
  stopPolling(): void {
    this.#isPollingStopped = this.isStopping = true
    this.#unsubscribeHints?.()
    this.#cancelTimer?.()
    this.#cancelRetry?.()
    if (this.#pendingCall === undefined) this.#deps.setBusy(false)
  }

  stop(): void {
    this.#pendingCall = undefined
    this.stopPolling()
  }

  async #poll(): Promise<void> {
    const { name, seeds, clock } = this.#deps
    const call = (this.#pendingCall = { elapsedIntervals: 0, isOutdated: false })
    this.#cancelRetry?.()
    this.#deps.setBusy(!this.#hasSucceeded)
    const hints: SeedHint[] = []
    this.#unsubscribeHints?.()
    this.#unsubscribeHints = onSeedHint((hint) => hints.push(hint))
    const calledAt = clock.now()
    const outcome = await seeds.callFunction().catch((error: unknown) => ({ error }))
    if (this.#pendingCall !== call) return
    this.#unsubscribeHints()
    this.#pendingCall = undefined
    this.#hasSucceeded ||= Array.isArray(outcome)
    this.#deps.setBusy(!this.#hasSucceeded && !this.#isPollingStopped)
    if (call.isOutdated) this.refresh()
    else if (!this.#hasSucceeded && !this.#isPollingStopped && this.#retryDelayMs < seedPollIntervalMs / 2) {
      this.#cancelRetry = clock.after(this.#retryDelayMs, () => this.refresh())
      this.#retryDelayMs *= 2
    }
    if (!Array.isArray(outcome)) return this.#handleFailure(outcome.error)
    this.isResponding = true
    this.error = undefined
    const isUnlisted = hints.length > 0 && ![outcome, ...hints.map(({ peers }) => peers)].flat().includes(name)
    this.#callsMissingSelf = isUnlisted ? this.#callsMissingSelf + 1 : 0
    const isDuplicate = hints.some(({ peers }) => peers.indexOf(name) !== peers.lastIndexOf(name))
    this.#listedTwiceSince = isDuplicate ? Math.min(this.#listedTwiceSince, clock.now()) : Infinity
    if (this.#callsMissingSelf >= minCallsMissingSelf) this.result = 'unlisted'
    else if (calledAt > this.#listedTwiceSince + queueLeaseMs) this.result = 'shared'
    else this.result = outcome.length + hints.length > 0 ? 'addresses' : 'empty'
    this.addresses = outcome.filter((address) => !seeds.isOwn(address, name))
    return this.#deps.onAddresses(this.addresses)
  }

  #handleFailure(cause: unknown): void {
    this.isResponding = isMissingRecord(cause)
    if (this.isStopping) return
    this.result = 'failed'
    this.#callsMissingSelf = 0
    const isFirstFailure = this.error === undefined
    this.error = seedFunctionError(cause)
    if (isFirstFailure) this.#deps.onError(this.error)
  }
}

/**
 * Whether a DNS query such as `resolveSrv` has thrown because the name has no records, which is how DNS returns an
 * empty list. The same code from `getaddrinfo` can mean that the function couldn't reach its registry.
 */
function isMissingRecord(error: unknown): boolean {
  const isQuery = error instanceof Error && 'syscall' in error && String(error.syscall).startsWith('query')
  return isQuery && ['ENOTFOUND', 'ENODATA'].includes(String(errorCodeOf(error)))
}

/** Creates the error for a failed call to the seed function. */
export function seedFunctionError(cause: unknown): TelepathineError {
  const reason = cause instanceof Error ? cause.message : describeValue(cause)
  const isUnknownName = errorCodeOf(cause) === 'ENOTFOUND' && !isMissingRecord(cause)
  const remedy = isUnknownName
    ? '; if that name lists the peers, catch ENOTFOUND and return [], so that the first peer can start'
    : ''
  return new TelepathineError('ERR_ADDRESS', `the seed function failed: ${reason}${remedy}`, { cause })
}
