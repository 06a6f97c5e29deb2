import type { Arguments } from './arguments.js'
import type { MetricResult } from './metric-result.js'
import { withoutSetup, runInterleaved, type RoundResults } from './interleave.js'
import type { AlternativeName } from './alternatives.js'

export interface OptionComparison<Metric extends string> {
  part: string
  units: Record<Metric, string>
  rounds: number
  measure(withOption: boolean): Promise<Record<Metric, number>>
  /** Alternatives to measure in the same rounds. They are compared with the runs that use the option. */
  rivals?: Partial<Record<AlternativeName, () => Promise<Record<Metric, number>>>>
}

/**
 * Measures telepathine with and without an option, in alternating order. Returns three results per metric: without the
 * option, with it, and their ratio per round. The result with the option has the ID `<part> <metric>`.
 */
export async function compareOption<Metric extends string>(
  args: Pick<Arguments, 'includesSystem'>,
  { part, units, rounds, measure, rivals = {} }: OptionComparison<Metric>,
): Promise<MetricResult[]> {
  const metrics = Object.keys(units) as Metric[]
  const labeled = (label: string, valueOf: (name: Metric) => number): RoundResults<string> =>
    Object.fromEntries(metrics.map((name) => [`${name} ${label}`, valueOf(name)]))

  async function measureBoth(round: number): Promise<RoundResults<string>> {
    const isWithFirst = round % 2 === 0
    const [first, second] = [await measure(isWithFirst), await measure(!isWithFirst)]
    const [on, off] = isWithFirst ? [first, second] : [second, first]
    return {
      ...labeled('without', (name) => off[name]),
      ...labeled('with', (name) => on[name]),
      ...labeled('ratio', (name) => on[name] / off[name]),
    }
  }

  const others = Object.entries(rivals).map(([alternative, measureAlternative]) => {
    const start = withoutSetup(() => measureAlternative().then((values) => labeled('with', (name) => values[name])))
    return [alternative, start] as const
  })
  const starters = { ours: async () => ({ measure: measureBoth }), ...Object.fromEntries(others) }
  const columns = await runInterleaved<string>(args, starters, { rounds })
  return metrics.flatMap((name) => {
    const [title, unit] = [`${part}: ${name}`, units[name]]
    return [
      { name: `${title}, without the option`, unit, ...columns(`${name} without`) },
      { id: `${part} ${name}`, name: `${title}, with the option`, unit, ...columns(`${name} with`) },
      { name: `${title}, ratio per round`, unit: 'times', ...columns(`${name} ratio`) },
    ]
  })
}
