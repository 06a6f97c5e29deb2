import {
  formatReading,
  statesAt,
  formatTime,
  valueAt,
  type CellState,
  type Film,
} from '../../../simulation/watch/film.js'
import type { StyledLine, StyledText } from '../top/style.js'

/** A moment in a recorded simulation, and the size of the screen to render it on. */
export interface FrameSpec {
  readonly film: Film
  readonly atMs: number
  /** Index of the current caption. `firstCaption` is the index of the earliest caption that can be shown above it. */
  readonly caption: number
  readonly firstCaption: number
  readonly columns: number
  readonly rows: number
}

/** Minimum number of rows reserved for captions below the grid of peers. */
const minCaptionRows = 2
/** Maximum number of cells per row when the cells are labeled with peer numbers. */
const maxNumberedCellsPerRow = 10
const timestampWidth = 10
const legendWidth = 26
const gaugeWidth = 39
const barWidth = 14

/** Renders the two heading lines shown above every frame. */
export function renderHeading({ title, subtitle }: Film): StyledLine[] {
  return [[{ text: ` ${title}`, look: 'title' }], [{ text: ` ${subtitle}`, look: 'dim' }]]
}

/** Renders a frame: the peer grid, the legend, the gauges, and as many captions as fit. */
export function renderFrame(frame: FrameSpec): StyledLine[] {
  const { film, atMs, columns, rows } = frame
  const states = statesAt(film, atMs)
  const key = [...wrapPieces(renderLegend(film, states), columns), ...wrapPieces(renderGauges(frame), columns), []]
  const room = rows - key.length - minCaptionRows
  const grid = renderGrid(frame, states, room)
  const above = grid.length + 2 <= room ? [[], ...grid, [], ...key] : [...grid, ...key]
  // On a very small screen, keep the bottom rows, because the caption matters most.
  return [...above, ...fitCaptions(renderCaptions(frame), rows - above.length)].slice(-rows)
}

// ---- Peers

/**
 * Renders the grid of peers in the most spacious layout that fits. In order of preference, cells are numbered, spaced
 * apart, packed densely, or shared by several peers.
 */
function renderGrid(
  { film, atMs, caption, columns }: FrameSpec,
  states: readonly CellState[],
  rows: number,
): StyledLine[] {
  const about = film.captions[caption]?.about ?? []
  const digits = String(states.length - 1).length
  const cellOf = (peer: number): StyledText => {
    const { glyph, tone } = states[peer] as CellState
    return { text: glyph, look: tone }
  }
  const numbered = (peer: number): StyledText[] => {
    const isNamed = about.includes(peer)
    const number = `${peer}${isNamed ? ']' : ''}`.padEnd(digits + 2)
    const look = isNamed ? 'title' : 'dim'
    return [{ text: isNamed ? '[' : ' ', look }, cellOf(peer), { text: ` ${number}`, look }]
  }
  const room = Math.max(1, columns - 2)
  const layouts = [
    { cellsPerRow: Math.min(maxNumberedCellsPerRow, Math.floor(room / (digits + 5))), draw: numbered },
    { cellsPerRow: Math.min(room >> 1, 40), draw: (peer: number) => [{ text: ' ' }, cellOf(peer)] },
    { cellsPerRow: room, draw: (peer: number, i: number) => [{ text: i === 0 ? ' ' : '' }, cellOf(peer)] },
  ]
  const rowsFor = (cellsPerRow: number, peersPerCell = 1): number =>
    film.groups.reduce((sum, { length }) => sum + Math.ceil(length / peersPerCell / cellsPerRow) + 1, -1)
  const { cellsPerRow, draw } = layouts.find((layout) => rowsFor(layout.cellsPerRow) <= rows) ?? layouts[2]!
  let peersPerCell = 1
  while (rowsFor(cellsPerRow, peersPerCell) > Math.max(rows - Number(peersPerCell > 1), 2 * film.groups.length - 1))
    peersPerCell++
  // A cell that represents several peers shows the rarest of their states.
  const counts = new Map(film.states.map((state) => [state, states.filter((each) => each === state).length]))
  const countOf = (peer: number): number => counts.get(states[peer] as CellState) ?? 0
  const blocks = film.groups.map((group) => {
    const shown = splitIntoChunks(group, peersPerCell).map((peers) =>
      peers.reduce((a, b) => (countOf(b) < countOf(a) ? b : a)),
    )
    return splitIntoChunks(shown, cellsPerRow).map((peers): StyledLine => peers.flatMap(draw))
  })
  const isCut = atMs < (film.healedMs ?? 0)
  const rule = (isCut ? ' ══ network cut ' : ' ·· healed ').padEnd(Math.min(room, 70), isCut ? '═' : '·')
  const lines = blocks.reduce((above, block) => [...above, [{ text: rule, look: isCut ? 'bad' : 'dim' }], ...block])
  return peersPerCell === 1 ? lines : [...lines, [{ text: ` each cell represents ${peersPerCell} peers`, look: 'dim' }]]
}

function splitIntoChunks<T>(items: readonly T[], size: number): T[][] {
  return Array.from({ length: Math.ceil(items.length / size) }, (_, i) => items.slice(i * size, (i + 1) * size))
}

/** Renders each state with the number of peers in that state. */
function renderLegend(film: Film, states: readonly CellState[]): StyledLine[] {
  return film.states.map((state) => {
    const count = states.filter((each) => each === state).length
    return [
      { text: ` ${state.glyph}`, look: state.tone },
      { text: ` ${state.label}: ${count}`.padEnd(legendWidth - 2) },
    ]
  })
}

function renderGauges({ film, atMs }: FrameSpec): StyledLine[] {
  return film.gauges.map((gauge) => {
    const value = valueAt(gauge, atMs)
    const filled = Math.floor(Math.min(1, value / gauge.max) * barWidth)
    const label = ` ${gauge.label}`.padEnd(17)
    return [
      { text: label },
      { text: '█'.repeat(filled), look: 'info' },
      { text: '░'.repeat(barWidth - filled), look: 'dim' },
      { text: ` ${formatReading(gauge, value)}`.padEnd(gaugeWidth - label.length - barWidth) },
    ]
  })
}

/** Wraps words or other unbreakable pieces of text into lines, putting as many on each line as fit. */
function wrapPieces(pieces: readonly StyledLine[], columns: number): StyledLine[] {
  const lines: StyledText[][] = []
  let left = 0
  for (const piece of pieces) {
    const width = piece.reduce((sum, { text }) => sum + text.length, 0)
    if (width > left) {
      lines.push([])
      left = columns
    }
    lines.at(-1)?.push(...piece)
    left -= width
  }
  return lines
}

// ---- Captions

/**
 * Renders the captions, each with a timestamp. Earlier captions show the time at which they started, whereas the
 * current one shows the current simulation time.
 */
function renderCaptions({ film, atMs, caption, firstCaption, columns }: FrameSpec): StyledLine[][] {
  return film.captions.slice(firstCaption, caption + 1).map(({ text, atMs: startMs }, i, { length }) => {
    const isCurrent = i === length - 1
    const look = isCurrent ? 'title' : 'dim'
    const time = `${formatTime(isCurrent ? atMs : startMs).padStart(timestampWidth - 1)} ${isCurrent ? '>' : ' '}`
    const words = text.split(' ').map((word): StyledLine => [{ text: ` ${word}` }])
    return wrapPieces(words, columns - 1 - time.length).map((line, row): StyledLine => {
      const head = row === 0 ? time : ' '.repeat(time.length)
      return [{ text: head + line.map((word) => word.text).join(''), look }]
    })
  })
}

/** Returns the lines of the current caption, preceded by as many complete earlier captions as fit. */
function fitCaptions(captions: readonly StyledLine[][], rows: number): StyledLine[] {
  const first = captions.findIndex((_, i) => captions.slice(i).flat().length <= rows)
  return captions.slice(first < 0 ? -1 : first).flat()
}
