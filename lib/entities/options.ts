/** Validates entity options and fills in the defaults. The functions throw a `TelepathineError` for invalid values. */
import { invalidArgument } from '../common/arguments.js'
import { warnIgnoredOption } from '../common/ignored-option.js'
import { checkFlag, checkInteger, checkSignal, OptionReader } from '../common/options.js'
import { checkDuration } from '../common/time/times.js'
import { defaultCallTimeoutMs } from '../work/options.js'
import type { EntitiesOptions, EntityCallOptions, EntityKeysOptions, ListenOptions } from './types.js'

const maxKeyBytes = 512
export const maxPageKeys = 1_000
/**
 * The highest allowed `maxStateBytes`. A queue engine can store values of up to 768 KiB, which must also hold the
 * metadata stored with the state.
 */
const maxStateBytes = 760 << 10

const entitiesOptions = new OptionReader<EntitiesOptions>([
  'host',
  'leaseMS',
  'waitForLease',
  'maxOpen',
  'maxWaiting',
  'maxStateBytes',
  'maxMemoryBytes',
])
const callOptions = new OptionReader<EntityCallOptions>(['timeout', 'signal', 'detached'])
const keysOptions = new OptionReader<EntityKeysOptions>(['limit', 'from'])
const listenOptions = new OptionReader<ListenOptions>(['signal', 'onMissed'])

export type EntitiesSettings = ReturnType<typeof parseEntitiesOptions>

export function parseEntitiesOptions(userOptions: EntitiesOptions) {
  const options = entitiesOptions.read(userOptions)
  return {
    isHost: checkFlag('host', options.host ?? true),
    leaseMs: checkInteger('leaseMS', options.leaseMS ?? 5_000, 500, 600_000),
    waitsForLease: checkFlag('waitForLease', options.waitForLease ?? false),
    maxOpen: checkInteger('maxOpen', options.maxOpen ?? 250_000, 1, 10_000_000),
    maxWaiting: checkInteger('maxWaiting', options.maxWaiting ?? 10_000, 0, 1_000_000),
    maxStateBytes: checkInteger('maxStateBytes', options.maxStateBytes ?? 512 << 10, 1, maxStateBytes),
    maxMemoryBytes: checkInteger('maxMemoryBytes', options.maxMemoryBytes ?? 256 << 20, 1, Number.MAX_SAFE_INTEGER),
  }
}

/** Warns about options that have no effect, because they apply only to hosts, only with a queue or only without one. */
export function warnAboutIgnoredOptions(userOptions: EntitiesOptions, hasQueue: boolean): void {
  const { host, ...options } = entitiesOptions.read(userOptions)
  if (host === false) {
    for (const [option, value] of Object.entries(options)) {
      if (value !== undefined) warnIgnoredOption(option, 'with host: false')
    }
    return
  }
  if (hasQueue) {
    if (options.maxMemoryBytes !== undefined)
      warnIgnoredOption('maxMemoryBytes', 'with a queue, which stores the state')
    return
  }
  const remedy = 'pass a queue to the Dispatcher, or remove it'
  if (options.leaseMS !== undefined) warnIgnoredOption('leaseMS', 'without a queue', remedy)
  if (options.waitForLease === true) warnIgnoredOption('waitForLease', 'without a queue', remedy)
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
  return {
    timeoutMs: checkDuration('timeout', timeout, 'ERR_OPTION') || Infinity,
    signal: signal === undefined ? undefined : checkSignal('signal', signal),
    detached: checkFlag('detached', detached),
  }
}

export function parseListenOptions(userOptions: ListenOptions): ListenOptions {
  const { signal, onMissed } = listenOptions.read(userOptions)
  if (onMissed !== undefined && typeof onMissed !== 'function')
    throw invalidArgument('onMissed', onMissed, 'a function')
  return { signal: signal === undefined ? undefined : checkSignal('signal', signal), onMissed }
}

export function parseKeysOptions(userOptions: EntityKeysOptions): { readonly after: string; readonly limit: number } {
  const { limit = 100, from } = keysOptions.read(userOptions)
  const after = typeof from === 'string' ? Buffer.from(from, 'base64url').toString() : ''
  const isPage =
    after !== '' && Buffer.byteLength(after) <= maxKeyBytes && Buffer.from(after).toString('base64url') === from
  if (from !== undefined && !isPage) throw invalidArgument('from', from, 'the next cursor from a previous page of keys')
  return { after, limit: checkInteger('limit', limit, 1, maxPageKeys) }
}

export function checkKey(key: unknown): string {
  if (typeof key === 'string' && key !== '' && !/\p{Surrogate}/u.test(key)) {
    // A UTF-16 code unit takes at most three bytes in UTF-8, so there is no need to count the bytes of a short key.
    if (3 * key.length <= maxKeyBytes || Buffer.byteLength(key) <= maxKeyBytes) return key
  }
  throw invalidArgument('key', key, `a well-formed string of 1 to ${maxKeyBytes} bytes`, 'ERR_KEY')
}
