import type { Film } from './film.js'

/** The playback duration of every animation, in real time. */
export const playbackMs = 20_000

/**
 * The extra display time for the caption that has the most events, as a fraction of the base time that every caption
 * gets. The last caption gets the same extra time.
 */
const busyCaptionExtraFraction = 0.6

/**
 * The fraction of a caption's display time that is divided equally among its events. The remainder is allocated in
 * proportion to virtual time.
 */
const eventTimeFraction = 0.7

/**
 * Maps playback (real) time to virtual time, so that each caption is shown long enough to read, and busy moments play
 * slowly.
 */
export class PlaybackTiming {
  /** The playback time at which each caption appears. */
  readonly captionsAtMs: number[] = []
  /** `#realMs` and `#virtualMs` are the breakpoints of the piecewise linear mapping. Neither ever decreases. */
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
      return 1 + busyCaptionExtraFraction * (i === chapters.length - 1 ? 1 : Math.sqrt(stops.length / busiest))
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

  /** Returns the virtual time that is shown at a given playback time. */
  toVirtualMs(realMs: number): number {
    return interpolate(this.#realMs, this.#virtualMs, realMs)
  }

  /** Returns the playback time at which a virtual time is first shown. */
  toPlaybackMs(virtualMs: number): number {
    return interpolate(this.#virtualMs, this.#realMs, virtualMs)
  }

  /** Returns the index of the caption that is shown at a given playback time. */
  captionAt(realMs: number): number {
    return this.captionsAtMs.findLastIndex((ms) => ms <= realMs)
  }
}

/** Returns the distinct times of all state changes, labeled arrows and gauge samples, in ascending order. */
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
