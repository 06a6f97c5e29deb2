import type { Arguments, Side } from './arguments.js'
import type { Figure } from './figure.js'
import { log } from './report.js'
import { sample } from './sample.js'
import { writeNumber } from './table.js'

/** What one round has measured: a value of each quantity, or one for each process. */
export type Values<Quantity extends string> = Partial<Record<Quantity, number | readonly number[]>>

/** A side that is ready for its rounds. */
export interface Contender<Quantity extends string> {
  measure(round: number): Promise<Values<Quantity>>
  /** They run through all rounds, and are idle in the turns of other sides. */
  readonly processes?: readonly { end(): Promise<void> }[]
}

/** How each side starts. */
export type Starters<Quantity extends string> = Partial<Record<Side, () => Promise<Contender<Quantity>>>>

/** Returns the columns of a figure. */
export type Columns<Quantity extends string> = (quantity: Quantity) => Pick<Figure, 'ours' | 'rivals' | 'gaveUp'>

/** A side that starts and ends its processes in each round. */
export const anew =
  <Quantity extends string>(measure: () => Promise<Values<Quantity>>) =>
  async (): Promise<Contender<Quantity>> => ({ measure })

/**
 * Measures the wanted sides in turns, so that other load affects them alike. Every second round has the reverse order.
 * A rival that fails leaves the rounds, and its column shows the error. A failure of this library rejects.
 */
export async function inTurns<Quantity extends string>(
  args: Pick<Arguments, 'wants'>,
  starters: Starters<Quantity>,
  { rounds, warmUps = 0 }: { rounds: number; warmUps?: number },
): Promise<Columns<Quantity>> {
  const sides = (Object.keys(starters) as Side[]).filter((side) => args.wants(side))
  const contenders = new Map<Side, Contender<Quantity> | undefined>()
  const taken = new Map(sides.map((side) => [side, [] as Values<Quantity>[]]))
  const gaveUp: Partial<Record<Side, string>> = {}

  async function attempt(side: Side, step: () => Promise<unknown>): Promise<void> {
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
        taken.get(side)?.push(values)
        log(`${side}, round ${round - warmUps + 1} of ${rounds}: ${describe(values)}`)
      })
    }
  }
  const processes = [...contenders.values()].flatMap((contender) => contender?.processes ?? [])
  await Promise.all(processes.map((each) => each.end()))

  return (quantity) => {
    const sampleOf = (side: Side) => sample(taken.get(side)?.flatMap((values) => values[quantity] ?? []) ?? [])
    const rivals = sides.filter((side) => side !== 'ours' && !(side in gaveUp))
    return { ours: sampleOf('ours'), rivals: Object.fromEntries(rivals.map((side) => [side, sampleOf(side)])), gaveUp }
  }
}

function describe(values: Values<string>): string {
  return Object.entries(values)
    .map(([quantity, value = []]) => `${quantity} ${writeNumber(sample([value].flat())?.median ?? NaN)}`)
    .join(', ')
}
