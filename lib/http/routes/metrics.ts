import { setTimeout as later } from 'node:timers/promises'
import type * as Exposition from '../../metrics/exposition.js'
import type { MetricFamilies } from '../../metrics/families.js'
import { loadApi } from '../../opentelemetry.js'
import type { HTTPSettings } from '../../peer/serving/http.js'
import type { Route } from '../routes.js'

let exposition: typeof Exposition | undefined

/** The route that Prometheus scrapes. */
export function metricRoutes(
  families: MetricFamilies,
  { hasOpenMetrics, processMetrics }: Pick<HTTPSettings, 'hasOpenMetrics' | 'processMetrics'>,
): Route[] {
  return [
    {
      method: 'GET',
      path: '/metrics',
      writes: false,
      open: hasOpenMetrics,
      ignores: ['query', 'headers'],
      summary: "Returns this peer's metrics in the Prometheus text format.",
      responses: { 200: { type: 'text/plain', schema: { type: 'string' } } },
      handler: async (exchange) => {
        const { renderMetrics } = (exposition ??= await loadExposition())
        const { mediaType, text } = await renderMetrics(families, processMetrics)
        exchange.send(200, mediaType, text)
      },
    },
  ]
}

/**
 * Loads the module that renders metrics with prom-client, on the first scrape. OpenTelemetry accounts for half of the
 * files that prom-client loads, so it is loaded first, in its own event loop iteration.
 */
async function loadExposition(): Promise<typeof Exposition> {
  loadApi()
  await later()
  const loaded = await import('../../metrics/exposition.js')
  await later()
  return loaded
}
