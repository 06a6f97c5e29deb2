import type { Distribution } from '../common/pure/distribution.js'
import type { PeerPort } from '../peer/port.js'

/**
 * Labels and their values. The number of different values must be bounded, even for names that other peers choose: each
 * one is a series that Prometheus stores.
 */
export type Labels = Readonly<Record<string, string>>

interface FamilyMetadata {
  /** Follows the conventions of Prometheus: a base unit at the end, `_total` for counters. */
  readonly name: string
  readonly help: string
  /** The labels of each value. */
  readonly labels: readonly string[]
}

/** A metric that only rises. */
export interface CounterFamily extends FamilyMetadata {
  readonly type: 'counter'
  /** Called for each scrape. */
  readonly read: () => Iterable<readonly [Labels, number]>
}

/** A metric that rises and falls. */
export interface GaugeFamily extends FamilyMetadata {
  readonly type: 'gauge'
  /** Called for each scrape. A promise must not reject. */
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

/** A metric family of Prometheus: the values of one name, which differ in their labels. */
export type Family = CounterFamily | GaugeFamily | HistogramFamily | SummaryFamily

/** The metric families of one peer. Each part of the peer adds its own. */
export class Families {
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

/** The metric families of a peer. They exist without HTTP too, so its parts can add theirs at any time. */
export function getMetricFamilies(port: PeerPort): Families {
  return port.getOrCreate(Families, () => new Families())
}

/** Makes a counter `telepathine_<name>`. */
export function counter(
  name: string,
  help: string,
  labels: readonly string[],
  read: CounterFamily['read'],
): CounterFamily {
  return { name: `telepathine_${name}`, help, type: 'counter', labels, read }
}

/** Makes a gauge `telepathine_<name>`. */
export function gauge(name: string, help: string, labels: readonly string[], read: GaugeFamily['read']): GaugeFamily {
  return { name: `telepathine_${name}`, help, type: 'gauge', labels, read }
}

/** Makes a histogram `telepathine_<name>`. */
export function histogram(
  name: string,
  help: string,
  labels: readonly string[],
  read: HistogramFamily['read'],
): HistogramFamily {
  return { name: `telepathine_${name}`, help, type: 'histogram', labels, read }
}

/** The value of a metric without labels. */
export function unlabeled<T>(value: T): readonly (readonly [Labels, T])[] {
  return [[{}, value]]
}

/** The values of a metric with one label, whose values are the names in a record. */
export function byLabel(label: string, record: Readonly<Record<string, number>>): (readonly [Labels, number])[] {
  return Object.entries(record).map(([name, value]) => [{ [label]: name }, value] as const)
}
