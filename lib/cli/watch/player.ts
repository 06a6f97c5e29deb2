import type { Film } from '../../../simulation/watch/film.js'
import { PlaybackTiming, playbackMs } from '../../../simulation/watch/playback-timing.js'
import { renderLine, type StyledLine } from '../top/style.js'
import { Terminal } from '../top/terminal.js'
import { renderFrame, renderHeading } from './screen.js'

/** Interval between frames on a terminal. */
const frameIntervalMs = 50
/** The number and size of the frames that are printed when the output is not a terminal. */
const stillFrameCount = 4
const stillFrameSize = { columns: 80, rows: 40 }
const progressColumns = 30

const quitSignals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

/**
 * Plays a recorded simulation on a terminal, and leaves the last frame on screen. If the output is not a terminal,
 * prints a few still frames instead.
 */
export async function play(film: Film, input: NodeJS.ReadStream, output: NodeJS.WriteStream): Promise<void> {
  const isTerminal = output.isTTY && output.columns > 0 && process.env['TERM'] !== 'dumb'
  const hasColours = isTerminal && !process.env['NO_COLOR']
  if (isTerminal) await animate(film, input, output, hasColours)
  const columns = isTerminal ? output.columns : stillFrameSize.columns
  for (const line of renderStillFrames(film, isTerminal ? 1 : stillFrameCount, columns)) {
    output.write(`${renderLine(line, columns, hasColours)}\n`)
  }
}

/**
 * Renders up to `count` still frames of a recorded simulation, ending with its final state. Each frame shows the
 * captions that are new since the previous frame.
 */
function renderStillFrames(film: Film, count: number, columns: number): StyledLine[] {
  const lines = renderHeading(film)
  let firstCaption = 0
  for (let frame = 1; frame <= count; frame++) {
    const caption = Math.ceil((frame * film.captions.length) / count) - 1
    if (caption < firstCaption) continue
    const atMs = film.captions[caption]?.atMs ?? 0
    lines.push(...renderFrame({ film, atMs, caption, firstCaption, columns, rows: stillFrameSize.rows }))
    firstCaption = caption + 1
  }
  return [...lines, []]
}

/** Animates the recording. Resolves when it ends or the user quits. */
async function animate(
  film: Film,
  input: NodeJS.ReadStream,
  output: NodeJS.WriteStream,
  hasColours: boolean,
): Promise<void> {
  const timing = new PlaybackTiming(film)
  let realMs = 0
  let tickedAt = performance.now()
  let isPaused = false
  let quit = (): void => {}
  const ended = new Promise<void>((resolve) => (quit = resolve))
  const show = (): void => {
    const heading = renderHeading(film)
    const rows = Math.max(1, output.rows - heading.length - 1)
    const [atMs, caption] = [timing.toVirtualMs(realMs), timing.captionAt(realMs)]
    const lines = renderFrame({ film, atMs, caption, firstCaption: 0, columns: output.columns, rows })
    const gap = Array.from({ length: rows - lines.length }, (): StyledLine => [])
    terminal.show([...heading, ...lines, ...gap, renderFooter(realMs, isPaused)])
  }
  const terminal = new Terminal(input, output, hasColours, {
    key: (key) => {
      if (key === 'quit') return quit()
      if (key === 'pause') isPaused = !isPaused
      show()
    },
    resized: show,
  })
  const timer = setInterval(() => {
    const elapsedMs = performance.now() - tickedAt
    tickedAt += elapsedMs
    if (isPaused) return
    realMs += elapsedMs
    if (realMs > playbackMs) quit()
    else show()
  }, frameIntervalMs)
  for (const signal of quitSignals) process.once(signal, quit)
  try {
    terminal.open()
    show()
    await ended
  } finally {
    clearInterval(timer)
    for (const signal of quitSignals) process.off(signal, quit)
    terminal.close()
  }
}

function renderFooter(realMs: number, isPaused: boolean): StyledLine {
  const done = Math.round((realMs / playbackMs) * progressColumns)
  return [
    { text: ` ${'━'.repeat(done)}`, look: 'info' },
    { text: `${'─'.repeat(progressColumns - done)}  `, look: 'dim' },
    isPaused
      ? { text: 'paused; press space to continue', look: 'warn' }
      : { text: 'space pauses, q quits', look: 'dim' },
  ]
}
