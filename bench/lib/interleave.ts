import type { Arguments, SystemName } from './arguments.js'
import type { MetricResult } from './metric-result.js'
import { log } from './report.js'
import { summarize } from './sample.js'
import { formatNumber } from './table.js'

/** The results of one round: for each metric, either a single value or one value per process. */
export type RoundResults<Metric extends string> = Partial<Record<Metric, number | readonly number[]>>

/** A system that has been started and is ready to be measured. */
export interface Contender<Metric extends string> {
  measure(round: number): Promise<RoundResults<Metric>>
  /** Processes that live through all rounds, and are idle while other systems are being measured. */
  readonly processes?: readonly { end(): Promise<void> }[]
}

/** For each system under test, a function that starts it. */
export type Starters<Metric extends string> = Partial<Record<SystemName, () => Promise<Contender<Metric>>>>

/** Returns each system's statistics for one metric, as fields of a `MetricResult`. */
export type GetMetricStats<Metric extends string> = (metric: Metric) => Pick<MetricResult, 'ours' | 'rivals' | 'gaveUp'>

/**
 * Wraps a self-contained `measure` function for `runInterleaved`. Use it when `measure` starts and stops its own
 * processes each time, so that the system needs no other setup.
 */
export const withoutSetup =
  <Metric extends string>(measure: () => Promise<RoundResults<Metric>>) =>
  async (): Promise<Contender<Metric>> => ({ measure })

/**
 * Measures the selected systems in interleaved rounds, so that background load affects them equally. Every other round
 * runs in reverse order. An alternative that fails is dropped from the remaining rounds, and its column shows the
 * error. If this library fails, the promise rejects.
 */
export async function runInterleaved<Metric extends string>(
  args: Pick<Arguments, 'includesSystem'>,
  starters: Starters<Metric>,
  { rounds, warmUps = 0 }: { rounds: number; warmUps?: number },
): Promise<GetMetricStats<Metric>> {
  const systems = (Object.keys(starters) as SystemName[]).filter((system) => args.includesSystem(system))
  const contenders = new Map<SystemName, Contender<Metric> | undefined>()
  const results = new Map(systems.map((system) => [system, [] as RoundResults<Metric>[]]))
  const gaveUp: Partial<Record<SystemName, string>> = {}

  async function attempt(system: SystemName, step: () => Promise<unknown>): Promise<void> {
    if (system in gaveUp) return
    try {
      await step()
    } catch (error) {
      if (system === 'ours') throw error
      gaveUp[system] = (error instanceof Error ? error.message : String(error)).split('\n')[0] ?? ''
      log(`${system} failed: ${gaveUp[system]}`)
    }
  }

  for (const system of systems) await attempt(system, async () => contenders.set(system, await starters[system]?.()))
  for (let round = 0; round < warmUps + rounds; round++) {
    for (const system of round % 2 === 0 ? systems : systems.toReversed()) {
      await attempt(system, async () => {
        const values = (await contenders.get(system)?.measure(round)) ?? {}
        if (round < warmUps) return
        results.get(system)?.push(values)
        log(`${system}, round ${round - warmUps + 1} of ${rounds}: ${describe(values)}`)
      })
    }
  }
  const processes = [...contenders.values()].flatMap((contender) => contender?.processes ?? [])
  await Promise.all(processes.map((each) => each.end()))

  return (metric) => {
    const sampleOf = (system: SystemName) =>
      summarize(results.get(system)?.flatMap((values) => values[metric] ?? []) ?? [])
    const rivals = systems.filter((system) => system !== 'ours' && !(system in gaveUp))
    return {
      ours: sampleOf('ours'),
      rivals: Object.fromEntries(rivals.map((system) => [system, sampleOf(system)])),
      gaveUp,
    }
  }
}

function describe(values: RoundResults<string>): string {
  return Object.entries(values)
    .map(([metric, value = []]) => `${metric} ${formatNumber(summarize([value].flat())?.median ?? NaN)}`)
    .join(', ')
}
