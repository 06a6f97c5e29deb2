import {
  AggregatorRegistry,
  collectDefaultMetrics,
  Counter,
  Gauge,
  type MetricValueWithName,
  Registry,
} from 'prom-client'
import type { MetricFamilies, Family, HistogramFamily, SummaryFamily } from './families.js'

/** Metrics in the Prometheus text exposition format. */
export interface Exposition {
  readonly mediaType: string
  readonly text: string
}

/**
 * The registry for process-level metrics. It is shared by all peers in the process, because each additional registry
 * would add another garbage collection observer.
 */
let processMetrics: Registry | undefined

/** Renders a peer's metrics. `withProcess` adds prom-client's default metrics for the Node.js process. */
export async function renderMetrics(families: MetricFamilies, withProcess: boolean): Promise<Exposition> {
  // Use a new registry, because the global one belongs to the application, and a reused one would keep values from
  // stopped peers.
  const registry = new Registry()
  // Read all families together, so that their values are from the same moment, except for async gauges.
  await Promise.all(families.all.map((family) => register(registry, family)))
  const texts = [await registry.metrics()]
  if (withProcess) {
    if (processMetrics === undefined) collectDefaultMetrics({ register: (processMetrics = new Registry()) })
    texts.push(await processMetrics.metrics())
  }
  return { mediaType: registry.contentType, text: texts.join('\n') }
}

async function register(registry: Registry, family: Family): Promise<void> {
  const { name, help, labels } = family
  const config = { name, help, labelNames: labels, registers: [registry] }
  switch (family.type) {
    case 'counter': {
      const counter = new Counter(config)
      for (const [labelValues, value] of family.read()) counter.inc(labelValues, value)
      return
    }
    case 'gauge': {
      const gauge = new Gauge(config)
      // prom-client initializes a gauge without labels to 0, but a missing value must stay missing.
      if (labels.length === 0) gauge.remove()
      for (const [labelValues, value] of await family.read()) gauge.set(labelValues, value)
      return
    }
    default:
      registerPrecomputed(registry, family)
  }
}

type MetricSample = MetricValueWithName<string>

/**
 * Registers a histogram or summary from precomputed counts. prom-client's own classes take individual observations,
 * which cost a microsecond per call. Its only public API for counts is `aggregate`, which takes the format of
 * `getMetricsAsJSON()`.
 */
function registerPrecomputed(registry: Registry, family: HistogramFamily | SummaryFamily): void {
  const { name, help, type } = family
  const values = family.type === 'histogram' ? bucketSamples(family) : quantileSamples(family)
  const counted = AggregatorRegistry.aggregate([[{ name, help, type, aggregator: 'first', values }]])
  const metric = counted.getSingleMetric(name)
  if (metric !== undefined) registry.registerMetric(metric)
}

function bucketSamples({ name, read }: HistogramFamily): MetricSample[] {
  return Array.from(read(), ([labels, { bounds, counts, sum }]) => {
    let count = 0
    const buckets = counts.map((inBucket, i) => {
      count += inBucket
      return { metricName: `${name}_bucket`, labels: { ...labels, le: bounds[i] ?? '+Inf' }, value: count }
    })
    return [...buckets, ...sumAndCountSamples(name, labels, sum, count)]
  }).flat()
}

function quantileSamples({ name, read }: SummaryFamily): MetricSample[] {
  return Array.from(read(), ([labels, { quantiles, sum, count }]) => {
    const values = Array.from(quantiles, ([quantile, value]) => {
      return { metricName: name, labels: { ...labels, quantile }, value }
    })
    return [...values, ...sumAndCountSamples(name, labels, sum, count)]
  }).flat()
}

function sumAndCountSamples(name: string, labels: MetricSample['labels'], sum: number, count: number): MetricSample[] {
  return [
    { metricName: `${name}_sum`, labels, value: sum },
    { metricName: `${name}_count`, labels, value: count },
  ]
}
