import { isSystemName } from '../peer/names.js'
import { otherServicesLabel, type OutcomeCounts } from '../work/stats.js'
import type { MessageRouter } from '../work/wire/message-router.js'
import { counter, type Family, gauge, histogram, type Labels, unlabeled } from './families.js'
import { callErrorCodes, enqueueErrorCodes, workerErrorCodes, namesWithoutCounts, withZeroCounts } from './zeros.js'

/**
 * Maximum number of services that get their own label value, as in {@link OutcomeCounts}. The rest are grouped under
 * `_other`.
 */
const maxServiceLabels = 64

/** The metrics for calls and jobs. `call*` metrics are measured at the caller, and `serve*` metrics at the worker. */
export function workFamilies(router: () => MessageRouter | undefined): Family[] {
  const called = (): OutcomeCounts['services'] => router()?.client.outcomes?.services ?? new Map()
  const served = (): OutcomeCounts['services'] => router()?.server.runner.outcomes?.services ?? new Map()
  return [
    counter(
      'calls_total',
      'Finished calls from this peer, by outcome: ok or an error code.',
      ['service', 'outcome'],
      () => outcomeSamples(called(), callErrorCodes),
    ),
    histogram('call_duration_seconds', 'Duration of calls from this peer.', ['service'], () =>
      durationSamples(called()),
    ),
    gauge('calls_pending', 'Calls from this peer in progress.', [], () => unlabeled(router()?.client.pending ?? 0)),
    counter(
      'call_retries_total',
      'Retries of calls from this peer, because a worker was busy or lost.',
      ['cause'],
      () => {
        const { bounced = 0, retried = 0 } = router()?.client.counts ?? {}
        return [
          [{ cause: 'busy' }, bounced],
          [{ cause: 'lost' }, retried],
        ]
      },
    ),
    counter(
      'serves_total',
      'Calls to this peer that finished or were rejected, by outcome.',
      ['service', 'outcome'],
      () => outcomeSamples(served(), workerErrorCodes, listServedServices(router())),
    ),
    counter('pushes_dropped_total', 'Pushes that this peer accepted but never started.', [], () =>
      unlabeled(router()?.server.counts.dropped ?? 0),
    ),
    histogram('serve_duration_seconds', 'Duration of handlers.', ['service'], () => durationSamples(served())),
    gauge('serve_running', 'Running handlers.', ['service'], () =>
      perServiceSamples(router(), ({ running }) => running),
    ),
    gauge('serve_queued', 'Calls to this peer that are waiting for a handler.', ['service'], () =>
      perServiceSamples(router(), ({ waiting }) => waiting),
    ),
    gauge('serve_concurrency', 'Maximum number of concurrent handlers.', ['service'], () =>
      perServiceSamples(router(), ({ concurrency }) => concurrency),
    ),
    counter(
      'enqueues_total',
      'Jobs that this peer enqueued, by outcome: ok or an error code.',
      ['service', 'outcome'],
      () => outcomeSamples(router()?.durable?.producer.enqueueOutcomes.services ?? new Map(), enqueueErrorCodes),
    ),
    gauge('serve_held_bytes', 'Input bytes of calls that are waiting or being received.', [], () =>
      unlabeled(router()?.server.counts.heldBytes ?? 0),
    ),
    counter('late_replies_total', 'Messages received for calls that are finished or unknown.', [], () => {
      const { client, server } = router() ?? {}
      return unlabeled((client?.counts.late ?? 0) + (server?.counts.late ?? 0))
    }),
  ]
}

/**
 * Yields a sample for each service and outcome (`ok` or an error code).
 *
 * @param expected services that are exported with zero counts even before their first call
 */
function* outcomeSamples(
  services: OutcomeCounts['services'],
  codes: readonly string[],
  expected: readonly string[] = [],
): Iterable<readonly [Labels, number]> {
  for (const service of [...services.keys(), ...namesWithoutCounts(services, expected, maxServiceLabels)]) {
    const { ok = 0, failed = [] } = services.get(service) ?? {}
    yield [{ service, outcome: 'ok' }, ok]
    for (const [outcome, count] of withZeroCounts(failed, codes)) yield [{ service, outcome }, count]
  }
}

function listServedServices(router: MessageRouter | undefined): string[] {
  return [...(router?.server.services.keys() ?? [])].filter((service) => !isSystemName(service))
}

function durationSamples(services: OutcomeCounts['services']) {
  return Array.from(services, ([service, { seconds }]) => [{ service }, seconds] as const)
}

/**
 * Returns one sample for each of the application's services on this peer. Services beyond `maxServiceLabels` are summed
 * under `_other`.
 */
function perServiceSamples(
  router: MessageRouter | undefined,
  select: (slots: { readonly running: number; readonly waiting: number; readonly concurrency: number }) => number,
): (readonly [Labels, number])[] {
  const sums = new Map<string, number>()
  for (const [service, served] of router?.server.services ?? []) {
    if (isSystemName(service)) continue
    const name = sums.has(service) || sums.size < maxServiceLabels ? service : otherServicesLabel
    sums.set(name, (sums.get(name) ?? 0) + select(served.slots))
  }
  return Array.from(sums, ([service, sum]) => [{ service }, sum] as const)
}
