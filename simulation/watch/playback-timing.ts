import type { Film } from './film.js'

/** Real duration of every film. */
export const playbackMs = 20_000

/** The busiest caption stays longer than one without events, by this share. The last one does too. */
const busyCaptionBonus = 0.6

/** Share of a caption's real time that is divided among its events. The rest follows virtual time evenly. */
const eventTimeFraction = 0.7

/** Maps real time to virtual time. Each caption stays long enough to be read, and busy moments play slowly. */
export class PlaybackTiming {
  /** Real time at which each caption appears. */
  readonly captionsAtMs: number[] = []
  /** Corners of the mapping. Both lists rise or stay. */
  readonly #realMs = [0]
  readonly #virtualMs = [0]

  constructor(film: Film) {
    const events = getEventTimes(film)
    const chapters = film.captions.map(({ atMs: fromMs }, i) => {
      const toMs = film.captions[i + 1]?.atMs ?? fromMs
      return { fromMs, toMs, stops: [...events.filter((ms) => ms > fromMs && ms < toMs), toMs] }
    })
    const busiest = Math.max(...chapters.map(({ stops }) => stops.length))
    const weights = chapters.map(({ stops }, i) => {
      return 1 + busyCaptionBonus * (i === chapters.length - 1 ? 1 : Math.sqrt(stops.length / busiest))
    })
    const total = weights.reduce((sum, weight) => sum + weight)
    for (const [i, { fromMs, toMs, stops }] of chapters.entries()) {
      const startMs = this.#realMs.at(-1) as number
      this.captionsAtMs.push(startMs)
      for (const [stop, ms] of stops.entries()) {
        const byTime = toMs === fromMs ? 1 : (ms - fromMs) / (toMs - fromMs)
        const share = (eventTimeFraction * (stop + 1)) / stops.length + (1 - eventTimeFraction) * byTime
        this.#realMs.push(startMs + (share * playbackMs * (weights[i] as number)) / total)
        this.#virtualMs.push(ms)
      }
    }
  }

  /** The virtual time that is shown at a real time. */
  virtualAt(realMs: number): number {
    return interpolate(this.#realMs, this.#virtualMs, realMs)
  }

  /** The real time at which a virtual time is first shown. */
  realAt(virtualMs: number): number {
    return interpolate(this.#virtualMs, this.#realMs, virtualMs)
  }

  /** Index of the caption that is shown at a real time. */
  captionAt(realMs: number): number {
    return this.captionsAtMs.findLastIndex((ms) => ms <= realMs)
  }
}

/** The times at which the picture changes, sorted, each once. */
function getEventTimes({ changes, arrows, gauges }: Film): number[] {
  const times = new Set([
    ...changes.map(({ atMs }) => atMs),
    ...arrows.flatMap(({ label, sentMs, arrivedMs = sentMs }) => (label === undefined ? [] : [sentMs, arrivedMs])),
    ...gauges.flatMap(({ samples }) => samples.map(([atMs]) => atMs)),
  ])
  return [...times].sort((a, b) => a - b)
}

function interpolate(xs: readonly number[], ys: readonly number[], x: number): number {
  const found = xs.findIndex((each) => each >= x)
  const i = found < 0 ? xs.length - 1 : found
  const [toX, toY] = [xs[i] as number, ys[i] as number]
  if (i === 0 || x >= toX) return toY
  const [fromX, fromY] = [xs[i - 1] as number, ys[i - 1] as number]
  return fromY + ((x - fromX) / (toX - fromX)) * (toY - fromY)
}
