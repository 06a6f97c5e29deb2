/** Validates entity options and fills in the defaults. The functions throw a `TelepathineError` for invalid values. */
import { invalidArgument } from '../common/arguments.js'
import { checkFlag, checkFunction, checkSignal, integerFrom, OptionReader } from '../common/options.js'
import { checkTimeout, defaultCallTimeoutMs } from '../work/options.js'
import type { EntitiesOptions, EntityCallOptions, EntityKeysOptions, ListenOptions } from './types.js'

const maxKeyBytes = 512
export const maxPageKeys = 1_000
/**
 * The highest allowed `maxStateBytes`. A queue engine can store values of up to 768 KiB, which must also hold the
 * metadata stored with the state.
 */
const maxStateBytes = 760 << 10

const entitiesOptions = new OptionReader<EntitiesOptions>({
  host: checkFlag,
  leaseMS: integerFrom(500, 600_000),
  waitForLease: checkFlag,
  maxOpen: integerFrom(1, 10_000_000),
  maxWaiting: integerFrom(0, 1_000_000),
  maxStateBytes: integerFrom(1, maxStateBytes),
  maxMemoryBytes: integerFrom(1),
})
const callOptions = new OptionReader<EntityCallOptions>({
  timeout: checkTimeout,
  signal: checkSignal,
  detached: checkFlag,
})
const keysOptions = new OptionReader<EntityKeysOptions>({ limit: integerFrom(1, maxPageKeys), from: decodeCursor })
const listenOptions = new OptionReader<ListenOptions>({ signal: checkSignal, onMissed: checkFunction })

export type EntitiesSettings = ReturnType<typeof parseEntitiesOptions>

/** @param maxPayloadBytes the dispatcher's option */
export function parseEntitiesOptions(options: EntitiesOptions, hasQueue: boolean, maxPayloadBytes: number) {
  const { host = true, leaseMS = 5_000, waitForLease = false, ...limits } = entitiesOptions.read(options)
  // Without a queue, state is sent to the next host in a call, so it must fit within the payload limit.
  const transferableBytes = hasQueue ? Infinity : maxPayloadBytes >> 2
  if (host && (limits.maxStateBytes ?? 0) > transferableBytes) {
    const rule = `at most ${transferableBytes} without a queue, which is a quarter of maxPayloadBytes`
    throw invalidArgument('option maxStateBytes', limits.maxStateBytes, rule)
  }
  return {
    isHost: host,
    leaseMs: leaseMS,
    waitsForLease: waitForLease,
    maxOpen: 250_000,
    maxWaiting: 10_000,
    maxStateBytes: Math.min(512 << 10, transferableBytes),
    maxMemoryBytes: 256 << 20,
    ...limits,
  }
}

export interface CallLimits {
  /** The timeout, or `Infinity` for no limit. */
  readonly timeoutMs: number
  readonly signal: AbortSignal | undefined
  readonly detached: boolean
}

const defaultLimits: CallLimits = { timeoutMs: defaultCallTimeoutMs, signal: undefined, detached: false }

export function parseEntityCallOptions(userOptions: EntityCallOptions | undefined): CallLimits {
  if (userOptions === undefined) return defaultLimits
  const { timeout = defaultCallTimeoutMs, signal, detached = false } = callOptions.read(userOptions)
  return { timeoutMs: timeout, signal, detached }
}

export function parseListenOptions(options: ListenOptions): ListenOptions {
  return listenOptions.read(options)
}

export function parseKeysOptions(options: EntityKeysOptions): { readonly after: string; readonly limit: number } {
  const { limit = 100, from = '' } = keysOptions.read(options)
  return { after: from, limit }
}

/** Returns the key that a pagination cursor encodes. */
function decodeCursor(name: string, cursor: unknown): string {
  const key = typeof cursor === 'string' ? Buffer.from(cursor, 'base64url').toString() : ''
  if (key !== '' && Buffer.byteLength(key) <= maxKeyBytes && Buffer.from(key).toString('base64url') === cursor)
    return key
  throw invalidArgument(name, cursor, 'the next cursor from a previous page of keys')
}

export function checkKey(key: unknown): string {
  if (typeof key === 'string' && key !== '' && !/\p{Surrogate}/u.test(key)) {
    // A UTF-16 code unit takes at most three bytes in UTF-8, so there is no need to count the bytes of a short key.
    if (3 * key.length <= maxKeyBytes || Buffer.byteLength(key) <= maxKeyBytes) return key
  }
  throw invalidArgument('key', key, `a well-formed string of 1 to ${maxKeyBytes} bytes`, 'ERR_KEY')
}
