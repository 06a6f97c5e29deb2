/** Checks the options of entities and fills in defaults. Each function throws a TelepathineError. */
import { refuse } from '../common/arguments.js'
import { warnOfIgnored } from '../common/ignored-option.js'
import { checkFlag, checkInteger, checkSignal, OptionReader } from '../common/options.js'
import { checkDuration } from '../common/time/times.js'
import { timeoutMsDefault } from '../work/options.js'
import type { EntitiesOptions, EntityCallOptions, EntityKeysOptions, ListenOptions } from './types.js'

const keyBytesMax = 512
export const pageKeysMax = 1_000
/** An engine's value holds up to 768 KiB, which must also cover the fields stored with the state. */
const stateBytesMax = 760 << 10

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

export type EntitiesSettings = ReturnType<typeof entitiesSettings>

export function entitiesSettings(given: EntitiesOptions) {
  const options = entitiesOptions.read(given)
  return {
    isHost: checkFlag('host', options.host ?? true),
    leaseMs: checkInteger('leaseMS', options.leaseMS ?? 5_000, 500, 600_000),
    waitsForLease: checkFlag('waitForLease', options.waitForLease ?? false),
    openMax: checkInteger('maxOpen', options.maxOpen ?? 250_000, 1, 10_000_000),
    waitingMax: checkInteger('maxWaiting', options.maxWaiting ?? 10_000, 0, 1_000_000),
    stateBytesMax: checkInteger('maxStateBytes', options.maxStateBytes ?? 512 << 10, 1, stateBytesMax),
    memoryBytesMax: checkInteger('maxMemoryBytes', options.maxMemoryBytes ?? 256 << 20, 1, Number.MAX_SAFE_INTEGER),
  }
}

/** Warns about options that apply only to a host, or only to the other way of storing state. */
export function warnOfIgnoredOptions(given: EntitiesOptions, hasQueue: boolean): void {
  const { host, ...options } = entitiesOptions.read(given)
  if (host === false) {
    for (const [option, value] of Object.entries(options)) {
      if (value !== undefined) warnOfIgnored(option, 'with host: false')
    }
    return
  }
  if (hasQueue) {
    if (options.maxMemoryBytes !== undefined) warnOfIgnored('maxMemoryBytes', 'with a queue, which stores the state')
    return
  }
  const remedy = 'pass a queue to the Dispatcher, or remove it'
  if (options.leaseMS !== undefined) warnOfIgnored('leaseMS', 'without a queue', remedy)
  if (options.waitForLease === true) warnOfIgnored('waitForLease', 'without a queue', remedy)
}

export interface CallLimits {
  /** Infinity for no limit. */
  readonly timeoutMs: number
  readonly signal: AbortSignal | undefined
  readonly detached: boolean
}

const defaultLimits: CallLimits = { timeoutMs: timeoutMsDefault, signal: undefined, detached: false }

export function callLimits(given: EntityCallOptions | undefined): CallLimits {
  if (given === undefined) return defaultLimits
  const { timeout = timeoutMsDefault, signal, detached = false } = callOptions.read(given)
  return {
    timeoutMs: checkDuration('timeout', timeout, 'ERR_OPTION') || Infinity,
    signal: checkSignal(signal),
    detached: checkFlag('detached', detached),
  }
}

export function listenSettings(given: ListenOptions): ListenOptions {
  const { signal, onMissed } = listenOptions.read(given)
  if (onMissed !== undefined && typeof onMissed !== 'function') throw refuse('onMissed', onMissed, 'a function')
  return { signal: checkSignal(signal), onMissed }
}

export function keysSettings(given: EntityKeysOptions): { readonly after: string; readonly limit: number } {
  const { limit = 100, from } = keysOptions.read(given)
  const after = typeof from === 'string' ? Buffer.from(from, 'base64url').toString() : ''
  const isPage =
    after !== '' && Buffer.byteLength(after) <= keyBytesMax && Buffer.from(after).toString('base64url') === from
  if (from !== undefined && !isPage) throw refuse('from', from, 'the next cursor from a previous page of keys')
  return { after, limit: checkInteger('limit', limit, 1, pageKeysMax) }
}

export function checkKey(key: unknown): string {
  if (typeof key === 'string' && key !== '' && !/\p{Surrogate}/u.test(key)) {
    // A UTF-16 unit takes at most three bytes, so short keys need no count of their bytes.
    if (3 * key.length <= keyBytesMax || Buffer.byteLength(key) <= keyBytesMax) return key
  }
  throw refuse('key', key, `a well-formed string of 1 to ${keyBytesMax} bytes`, 'ERR_KEY')
}
