import { Distribution } from '../common/pure/distribution.js'
import { isSystemName } from '../peer/names.js'

/** Recent statistics for a service, as advertised by its worker. Rates are per second. */
export interface ServiceStats {
  readonly running: number
  readonly waiting: number
  /** Rate of calls that finished. */
  readonly calls: number
  /** Rate of calls whose handler threw. */
  readonly errors: number
  /** Rate of calls rejected because the service was full. */
  readonly refused: number
  /**
   * The median (`p50`) and 99th percentile (`p99`) of call durations, in milliseconds. Undefined if no call finished.
   */
  readonly p50: number | undefined
  readonly p99: number | undefined
}

/** The duration histogram covers 50 µs to one hour, with four buckets per doubling. */
const bucketCount = 105
const firstBucketMs = 0.05
const bucketsPerDoubling = 4

/** Collects statistics on one service's calls between two advertisements. */
export class StatsWindow {
  #calls = 0
  #errors = 0
  #rejections = 0
  readonly #durations = new Uint32Array(bucketCount)

  get isEmpty(): boolean {
    return this.#calls + this.#rejections === 0
  }

  recordFinished(tookMs: number, hasFailed: boolean): void {
    this.#calls++
    if (hasFailed) this.#errors++
    const bucket = tookMs <= firstBucketMs ? 0 : Math.ceil(Math.log2(tookMs / firstBucketMs) * bucketsPerDoubling)
    ;(this.#durations[Math.min(bucket, bucketCount - 1)] as number)++
  }

  refused(): void {
    this.#rejections++
  }

  /** Returns the statistics for the last `ms` milliseconds, and resets the counters. */
  take(ms: number, { running, waiting }: { readonly running: number; readonly waiting: number }): ServiceStats {
    const perSecond = (count: number): number => Math.round((count * 1e5) / Math.max(ms, 1)) / 100
    const stats: ServiceStats = {
      running,
      waiting,
      calls: perSecond(this.#calls),
      errors: perSecond(this.#errors),
      refused: perSecond(this.#rejections),
      p50: this.#quantile(0.5),
      p99: this.#quantile(0.99),
    }
    this.#calls = this.#errors = this.#rejections = 0
    this.#durations.fill(0)
    return stats
  }

  /**
   * Returns the upper bound of the quantile's bucket. Within the histogram's range, that is at most 19% above the true
   * quantile.
   */
  #quantile(fraction: number): number | undefined {
    let left = Math.ceil(this.#calls * fraction)
    if (left === 0) return undefined
    const bucket = this.#durations.findIndex((count) => (left -= count) <= 0)
    return Number((firstBucketMs * 2 ** (bucket / bucketsPerDoubling)).toPrecision(3))
  }
}

/** One tuple per service, containing its name followed by the fields of {@link ServiceStats} in declaration order. */
export type AdvertisedStats = readonly (readonly [name: string, ...numbers: (number | null)[]])[]

/**
 * Limits on the statistics in one advertisement: the number of services (`maxAdvertisedServices`) and the total length
 * of their names (`maxNamesLength`).
 */
const maxAdvertisedServices = 32
const maxNamesLength = 8_192

export function statsToAdvert(stats: ReadonlyMap<string, ServiceStats>): AdvertisedStats {
  let length = 0
  return [...stats].slice(0, maxAdvertisedServices).flatMap(([name, each]) => {
    length += name.length
    if (length > maxNamesLength) return []
    const { running, waiting, calls, errors, refused, p50, p99 } = each
    return [[name, running, waiting, calls, errors, refused, p50 ?? null, p99 ?? null] as const]
  })
}

/** Parses the service statistics that another peer advertised, ignoring malformed entries. */
export function statsFromAdvert(advertised: unknown): ReadonlyMap<string, ServiceStats> {
  const stats = new Map<string, ServiceStats>()
  for (const each of Array.isArray(advertised) ? advertised.slice(0, maxAdvertisedServices) : []) {
    if (!Array.isArray(each) || typeof each[0] !== 'string') continue
    const [running = 0, waiting = 0, calls = 0, errors = 0, refused = 0, p50, p99] = each
      .slice(1)
      .map(toNonNegativeNumber)
    stats.set(each[0], { running, waiting, calls, errors, refused, p50, p99 })
  }
  return stats
}

function toNonNegativeNumber(value: unknown): number | undefined {
  return typeof value === 'number' && value >= 0 && value < Infinity ? value : undefined
}

/** The maximum number of services with their own counters. All others are counted under {@link otherServicesLabel}. */
const maxServices = 64
export const otherServicesLabel = '_other'

/** The upper bounds of the duration histogram's buckets, in seconds. */
const durationBucketsSeconds = [
  0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30,
]

/** The outcomes of one service's calls. */
export interface ServiceOutcomes {
  ok: number
  /** Failures by error code. */
  readonly failed: Map<string, number>
  readonly seconds: Distribution
}

/** Counts the outcomes of calls by service, for metrics. */
export class OutcomeCounts {
  readonly services = new Map<string, ServiceOutcomes>()

  /**
   * @param code the error code, or undefined on success
   * @param tookMs the duration, or undefined if it is unknown
   */
  add(service: string, code: string | undefined, tookMs?: number): void {
    if (isSystemName(service)) return
    const outcomes = this.#getOrCreate(service)
    if (code === undefined) outcomes.ok++
    else outcomes.failed.set(code, (outcomes.failed.get(code) ?? 0) + 1)
    if (tookMs !== undefined) outcomes.seconds.add(tookMs / 1_000)
  }

  #getOrCreate(service: string): ServiceOutcomes {
    const known = this.services.get(service)
    if (known !== undefined) return known
    const name = this.services.size < maxServices ? service : otherServicesLabel
    const outcomes = this.services.get(name) ?? {
      ok: 0,
      failed: new Map(),
      seconds: new Distribution(durationBucketsSeconds),
    }
    this.services.set(name, outcomes)
    return outcomes
  }
}
