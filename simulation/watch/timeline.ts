import { playbackMs } from './playback-timing.js'

/** How long the last frame is shown before the loop restarts. */
const lastFrameHoldMs = 5_000
/**
 * The loop starts by showing the last frame for this long, so that a screenshot of the page shows the complete picture.
 */
const openingStillMs = 1_000
/** How long a message's line takes to fade. */
const fadeMs = 900

/**
 * Collects the CSS animations for an SVG image. Its methods take playback times, and return attributes for an element.
 * If animations are disabled, these attributes show the last frame.
 */
export class Timeline {
  /** Maps keyframes to class names, so that elements with the same timing share a class. */
  readonly #classNames = new Map<string, string>()

  /**
   * Returns the attributes that show an element from `fromMs` until `untilMs`, or until the end. Returns undefined if
   * that interval is too brief to see.
   */
  showBetween(fromMs: number, untilMs?: number): string | undefined {
    const [from, until] = [toLoopPercent(fromMs), untilMs === undefined ? undefined : toLoopPercent(untilMs)]
    if (from === until) return undefined
    if (from === 0 && until === undefined) return ''
    const frames = `${from === 0 ? '' : '0%{opacity:0}'}${from}%{opacity:1}`
    if (until === undefined) return ` class="s ${this.#getClassName(frames)}"`
    return ` opacity="0" class="s ${this.#getClassName(`${frames}${until}%{opacity:0}`)}"`
  }

  /**
   * Returns the attributes that draw a path progressively from `fromMs` to `untilMs`. The path then fades, unless
   * `stays` is true.
   */
  drawBetween(fromMs: number, untilMs: number, stays: boolean): string {
    const from = toLoopPercent(fromMs)
    const until = Math.max(toLoopPercent(untilMs), toLoopPercent(fromMs + 200))
    // The gap in the dash pattern is longer than the path, because a round line cap would otherwise appear as a dot at
    // the end of the path.
    const frames = `0%,${from}%{stroke-dashoffset:1.1;opacity:1}${until}%`
    const end = stays
      ? '{stroke-dashoffset:0}'
      : `{stroke-dashoffset:0;opacity:.8}${toLoopPercent(untilMs + fadeMs)}%{opacity:0}`
    return ` pathLength="1"${stays ? '' : ' opacity="0"'} class="d ${this.#getClassName(frames + end)}"`
  }

  /** Returns the style sheet. */
  toString(): string {
    const delayMs = openingStillMs - playbackMs - lastFrameHoldMs
    const loop = `${(playbackMs + lastFrameHoldMs) / 1_000}s ${delayMs / 1_000}s infinite`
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

/** Converts a time to a percentage of the loop, in steps of 50 ms. */
function toLoopPercent(ms: number): number {
  return Math.round((ms / (playbackMs + lastFrameHoldMs)) * 500) / 5
}
