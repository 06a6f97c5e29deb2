import type { Distribution } from '../common/pure/distribution.js'
import type { PeerPort } from '../peer/port.js'

/**
 * Label names and values. The number of distinct values must be bounded, even for names that other peers choose,
 * because each one creates a Prometheus time series.
 */
export type Labels = Readonly<Record<string, string>>

interface FamilyMetadata {
  /**
   * The metric name. By Prometheus convention, it ends with a base unit such as `_seconds`, followed by `_total` for
   * counters.
   */
  readonly name: string
  readonly help: string
  /** The label names of each sample. */
  readonly labels: readonly string[]
}

/** A metric that only increases. */
export interface CounterFamily extends FamilyMetadata {
  readonly type: 'counter'
  /** Returns the current samples. Called for each scrape. */
  readonly read: () => Iterable<readonly [Labels, number]>
}

/** A metric that can increase and decrease. */
export interface GaugeFamily extends FamilyMetadata {
  readonly type: 'gauge'
  /** Returns the current samples. Called for each scrape. If it returns a promise, that promise must not reject. */
  readonly read: () => Iterable<readonly [Labels, number]> | Promise<Iterable<readonly [Labels, number]>>
}

/** A metric with a distribution over fixed buckets. */
export interface HistogramFamily extends FamilyMetadata {
  readonly type: 'histogram'
  readonly read: () => Iterable<readonly [Labels, Distribution]>
}

/** Quantiles of recent values, with the count and sum of all values. */
export interface Quantiles {
  /** Values by quantile, from 0 to 1. */
  readonly quantiles: ReadonlyMap<number, number>
  readonly count: number
  readonly sum: number
}

/** A metric with quantiles. */
export interface SummaryFamily extends FamilyMetadata {
  readonly type: 'summary'
  readonly read: () => Iterable<readonly [Labels, Quantiles]>
}

/** A Prometheus metric family: all samples that share a name and differ in their labels. */
export type Family = CounterFamily | GaugeFamily | HistogramFamily | SummaryFamily

/** The metric families of one peer. Each component adds its own. */
export class MetricFamilies {
  readonly #all = new Set<Family>()

  /** Adds families. Returns a function that removes them. */
  add(families: readonly Family[]): () => void {
    for (const family of families) this.#all.add(family)
    return () => {
      for (const family of families) this.#all.delete(family)
    }
  }

  /** All families, in the order in which they were added. */
  get all(): readonly Family[] {
    return [...this.#all]
  }
}

/** Returns a peer's metric families. They exist even without HTTP, so components can add theirs at any time. */
export function getMetricFamilies(port: PeerPort): MetricFamilies {
  return port.getOrCreate(MetricFamilies, () => new MetricFamilies())
}

/** Creates a counter named `telepathine_<name>`. */
export function counter(
  name: string,
  help: string,
  labels: readonly string[],
  read: CounterFamily['read'],
): CounterFamily {
  return { name: `telepathine_${name}`, help, type: 'counter', labels, read }
}

/** Creates a gauge named `telepathine_<name>`. */
export function gauge(name: string, help: string, labels: readonly string[], read: GaugeFamily['read']): GaugeFamily {
  return { name: `telepathine_${name}`, help, type: 'gauge', labels, read }
}

/** Creates a histogram named `telepathine_<name>`. */
export function histogram(
  name: string,
  help: string,
  labels: readonly string[],
  read: HistogramFamily['read'],
): HistogramFamily {
  return { name: `telepathine_${name}`, help, type: 'histogram', labels, read }
}

/** Returns the single sample of a metric without labels. */
export function unlabeled<T>(value: T): readonly (readonly [Labels, T])[] {
  return [[{}, value]]
}

/** Returns one sample per entry of a record, using the entry's key as the value of `label`. */
export function byLabel(label: string, record: Readonly<Record<string, number>>): (readonly [Labels, number])[] {
  return Object.entries(record).map(([name, value]) => [{ [label]: name }, value] as const)
}
