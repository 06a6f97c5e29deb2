import { playbackMs } from './playback-timing.js'

/** The last frame stays for this long before the loop begins again. */
const holdMs = 5_000
/** The loop opens with this much of the last frame, so that a snapshot of the page shows the whole story. */
const openingMs = 1_000
/** Time in which a message's line fades. */
const fadeMs = 900

/**
 * The CSS animations of a picture. Its methods take real times of the film, and return attributes for an element.
 * Without animations, these attributes give the last frame.
 */
export class Timeline {
  /** Class names by their keyframes and timing. Elements with the same times share one. */
  readonly #classNames = new Map<string, string>()

  /** Shows an element from `fromMs` until `untilMs`, or until the end. Undefined: too briefly to be seen. */
  showBetween(fromMs: number, untilMs?: number): string | undefined {
    const [from, until] = [percentOf(fromMs), untilMs === undefined ? undefined : percentOf(untilMs)]
    if (from === until) return undefined
    if (from === 0 && until === undefined) return ''
    const frames = `${from === 0 ? '' : '0%{opacity:0}'}${from}%{opacity:1}`
    if (until === undefined) return ` class="s ${this.#getClassName(frames)}"`
    return ` opacity="0" class="s ${this.#getClassName(`${frames}${until}%{opacity:0}`)}"`
  }

  /** Draws a path from its beginning at `fromMs` to its end at `untilMs`. It then fades, unless it `stays`. */
  drawBetween(fromMs: number, untilMs: number, stays: boolean): string {
    const from = percentOf(fromMs)
    const until = Math.max(percentOf(untilMs), percentOf(fromMs + 200))
    // the gap is longer than the path, because a round cap would show as a dot at its end
    const frames = `0%,${from}%{stroke-dashoffset:1.1;opacity:1}${until}%`
    const end = stays
      ? '{stroke-dashoffset:0}'
      : `{stroke-dashoffset:0;opacity:.8}${percentOf(untilMs + fadeMs)}%{opacity:0}`
    return ` pathLength="1"${stays ? '' : ' opacity="0"'} class="d ${this.#getClassName(frames + end)}"`
  }

  /** The style sheet. */
  toString(): string {
    const loop = `${(playbackMs + holdMs) / 1_000}s ${(openingMs - playbackMs - holdMs) / 1_000}s infinite`
    return [
      '@media(prefers-reduced-motion:no-preference){',
      `.s{animation:${loop} step-end}.d{animation:${loop} linear;stroke-dasharray:1 2}`,
      ...[...this.#classNames].map(([frames, name]) => `.${name}{animation-name:${name}}@keyframes ${name}{${frames}}`),
      '}',
    ].join('\n')
  }

  #getClassName(frames: string): string {
    const name = this.#classNames.get(frames) ?? `k${this.#classNames.size}`
    this.#classNames.set(frames, name)
    return name
  }
}

/** A time as a share of the loop, in steps of 50 ms. */
function percentOf(ms: number): number {
  return Math.round((ms / (playbackMs + holdMs)) * 500) / 5
}
