import type { Arguments, SystemName } from './arguments.js'
import type { Figure } from './figure.js'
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

/** For each system, a function that starts it. */
export type Starters<Metric extends string> = Partial<Record<SystemName, () => Promise<Contender<Metric>>>>

/** Returns the measured columns of a figure, for one metric. */
export type Columns<Metric extends string> = (metric: Metric) => Pick<Figure, 'ours' | 'rivals' | 'gaveUp'>

/** Creates the starter for a system whose `measure` function starts and stops its own processes in each round. */
export const freshEachRound =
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
): Promise<Columns<Metric>> {
  const sides = (Object.keys(starters) as SystemName[]).filter((side) => args.includesSystem(side))
  const contenders = new Map<SystemName, Contender<Metric> | undefined>()
  const results = new Map(sides.map((side) => [side, [] as RoundResults<Metric>[]]))
  const gaveUp: Partial<Record<SystemName, string>> = {}

  async function attempt(side: SystemName, step: () => Promise<unknown>): Promise<void> {
    if (side in gaveUp) return
    try {
      await step()
    } catch (error) {
      if (side === 'ours') throw error
      gaveUp[side] = (error instanceof Error ? error.message : String(error)).split('\n')[0] ?? ''
      log(`${side} failed: ${gaveUp[side]}`)
    }
  }

  for (const side of sides) await attempt(side, async () => contenders.set(side, await starters[side]?.()))
  for (let round = 0; round < warmUps + rounds; round++) {
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      await attempt(side, async () => {
        const values = (await contenders.get(side)?.measure(round)) ?? {}
        if (round < warmUps) return
        results.get(side)?.push(values)
        log(`${side}, round ${round - warmUps + 1} of ${rounds}: ${describe(values)}`)
      })
    }
  }
  const processes = [...contenders.values()].flatMap((contender) => contender?.processes ?? [])
  await Promise.all(processes.map((each) => each.end()))

  return (metric) => {
    const sampleOf = (side: SystemName) => summarize(results.get(side)?.flatMap((values) => values[metric] ?? []) ?? [])
    const rivals = sides.filter((side) => side !== 'ours' && !(side in gaveUp))
    return { ours: sampleOf('ours'), rivals: Object.fromEntries(rivals.map((side) => [side, sampleOf(side)])), gaveUp }
  }
}

function describe(values: RoundResults<string>): string {
  return Object.entries(values)
    .map(([metric, value = []]) => `${metric} ${formatNumber(summarize([value].flat())?.median ?? NaN)}`)
    .join(', ')
}
