/** Renders an animation as an SVG image. The static elements show the last frame, and all movement is done with CSS. */
import { escapeXML } from '../report/chart.js'
import { formatReading, formatTime, valueAt, type Arrow, type CellState, type Film, type Tone } from './film.js'
import { PlaybackTiming, playbackMs } from './playback-timing.js'
import { Timeline } from './timeline.js'

const [width, height] = [960, 500]
/** The center and radius of the circle that contains the peers. */
const [centerX, centerY, radius] = [210, 264, 172]
/** The layout of the caption column. */
const [timesX, textX, captionsY, lineHeight] = [488, 500, 130, 34]

/**
 * Up to this many peers are drawn on the circle's rim. Larger clusters fill the circle instead, and most of their peers
 * aren't numbered.
 */
const maxPeersOnRim = 50
/** If there are more messages than this, an evenly spaced sample is drawn. */
const maxArrows = 200
/** The playback time between updates of the clock and the gauges. */
const gaugeUpdateIntervalMs = 200
/** How long a lost datagram is shown traveling, in playback time. */
const lostDatagramDisplayMs = 700

/** Each color is legible on both the light and the dark background. */
const colors: Readonly<Record<Tone, string>> = {
  dim: '#8b949e',
  info: '#2f81f7',
  good: '#24a148',
  warn: '#d98a00',
  bad: '#ec4a4a',
}

/** The picture has its own background, because a page's theme can differ from the browser's. */
const style = [
  '.card{fill:#fff;stroke:#d0d7de}.paper{fill:#fff}.halo{stroke:#fff}.ink{fill:#1f2328}.soft{fill:#59636e}',
  '@media(prefers-color-scheme:dark){.card{fill:#0d1117;stroke:#30363d}.paper{fill:#0d1117}',
  '.halo{stroke:#0d1117}.ink{fill:#e6edf3}.soft{fill:#9198a1}}',
].join('')

const lineStyle = 'fill="none" stroke-linecap="round" stroke-linejoin="round"'
/** SVG path commands that draw a cross at the end of a path. */
const cross = 'l-4-4 8 8-4-4 4-4-8 8'

type Point = readonly [x: number, y: number]

/** Returns the contents of an SVG file that plays an animation in a loop. */
export function renderFilmSVG(film: Film): string {
  return new FilmRenderer(film).toString()
}

class FilmRenderer {
  readonly #film: Film
  readonly #timing: PlaybackTiming
  readonly #timeline = new Timeline()
  /** The center of each peer, by index. */
  readonly #positions: Point[] = []
  readonly #cellRadius: number
  /** The x coordinate of the line that marks a partition. */
  readonly #partitionX: number

  constructor(film: Film) {
    this.#film = film
    this.#timing = new PlaybackTiming(film)
    const peers = film.groups.flat()
    const places = layoutPeers(peers.length)
    if (film.groups.length > 1) places.sort(([a], [b]) => a - b)
    for (const [i, peer] of peers.entries()) this.#positions[peer] = places[i] as Point
    if (film.groups.length === 1) this.#spreadLabeledPeers()
    const first = film.groups[0]?.length ?? 0
    this.#partitionX = ((places[first - 1]?.[0] ?? 0) + (places[first]?.[0] ?? 0)) / 2
    const room = peers.length <= maxPeersOnRim ? (Math.PI * radius) / peers.length : radius / Math.sqrt(peers.length)
    this.#cellRadius = Math.min(12.5, room * (peers.length <= maxPeersOnRim ? 0.85 : 0.62))
  }

  toString(): string {
    const { title, subtitle, captions, states } = this.#film
    const body = [
      this.#drawPartitionLine(),
      this.#drawArrows(),
      this.#drawPeers(),
      this.#drawLabeledArrows(),
      this.#drawPeerNumbers(),
      this.#drawCaptions(),
      this.#drawClockAndGauges(),
    ]
    return [
      `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}"` +
        ' role="img" font-family="system-ui,Helvetica,Arial,sans-serif" font-size="12.5">',
      `<title>${escapeXML(title)}</title>`,
      `<desc>${escapeXML(captions.map(({ text }) => text).join(' '))}</desc>`,
      `<style>${style}\n${this.#timeline.toString()}</style>`,
      `<defs>${states.map((state, i) => `<g id="s${i}">${drawGlyph(state, this.#cellRadius)}</g>`).join('')}</defs>`,
      `<rect class="card" x=".5" y=".5" width="${width - 1}" height="${height - 1}" rx="10"/>`,
      `<text class="ink" x="20" y="31" font-size="18" font-weight="600">${escapeXML(title)}</text>`,
      `<text class="soft" x="20" y="50">A simulated run: ${escapeXML(subtitle)}</text>`,
      ...body.flat(),
      ...this.#drawLegend(),
      '</svg>\n',
    ].join('\n')
  }

  /**
   * Moves the peers at the ends of labeled arrows far apart, by swapping their positions with other peers. This is safe
   * because positions have no meaning.
   */
  #spreadLabeledPeers(): void {
    const places = this.#positions
    const named = this.#film.arrows.filter(({ label }) => label !== undefined)
    // Place the two peers of the last labeled arrow first, because the arrows between them need the most room.
    const [first, ...others] = new Set(named.toReversed().flatMap(({ from, to }) => [to, from]))
    const settled = first === undefined ? [] : [places[first] as Point]
    for (const peer of others) {
      const room = places.map(([x, y]) => Math.min(...settled.map((other) => Math.hypot(x - other[0], y - other[1]))))
      const best = room.reduce((most, each, i) => (each > (room[most] as number) + 0.01 ? i : most), 0)
      const place = places[best] as Point
      places[best] = places[peer] as Point
      places[peer] = place
      settled.push(place)
    }
  }

  #drawPartitionLine(): string[] {
    const { healedMs } = this.#film
    if (healedMs === undefined) return []
    const lineX = roundToTenth(this.#partitionX)
    const line = `d="M${lineX} ${centerY - radius - 16}v${2 * radius + 32}" stroke-dasharray="6 5"`
    const shown = this.#timeline.showBetween(0, this.#timing.toPlaybackMs(healedMs))
    return [`<path ${line} stroke="${colors.dim}"/>`, `<path ${line} stroke="${colors.bad}" stroke-width="3"${shown}/>`]
  }

  /** Draws lines that grow while their messages are in transit, and then fade. */
  #drawArrows(): string[] {
    const all = this.#film.arrows.filter(({ label }) => label === undefined)
    const every = Math.ceil(all.length / maxArrows)
    const lines = all.flatMap((arrow, i) => {
      if (i % every !== 0) return []
      const [start, end] = this.#endpoints(arrow)
      return this.#drawLine(
        arrow,
        `M${formatPoint(start)}L${formatPoint(end)}${arrow.arrivedMs === undefined ? cross : ''}`,
      )
    })
    return [`<g ${lineStyle} stroke-width="1.2">`, ...lines, '</g>']
  }

  /** Draws the messages that the captions refer to. These arrows are labeled, and don't fade. */
  #drawLabeledArrows(): string[] {
    const named = this.#film.arrows.filter(({ label }) => label !== undefined)
    const lines: string[] = []
    const labels: string[] = []
    for (const [i, arrow] of named.entries()) {
      // Each arrow between the same two peers gets a different curve, so that they don't overlap.
      const rank = named.slice(0, i).filter((other) => getPeerPairKey(other) === getPeerPairKey(arrow)).length
      const [path, [x, y]] = this.#layoutLabeledArrow(arrow, rank)
      lines.push(this.#drawLine(arrow, path))
      const place = `x="${roundToTenth(x)}" y="${roundToTenth(y + 4)}" fill="${colors[arrow.tone]}"`
      const shown = this.#timeline.showBetween(this.#timing.toPlaybackMs(arrow.sentMs))
      labels.push(`<g${shown}><text class="halo" ${place}>${escapeXML(arrow.label ?? '')}</text></g>`)
    }
    return [
      `<g ${lineStyle} stroke-width="2.2">${lines.join('')}</g>`,
      `<g text-anchor="middle" font-weight="700" stroke-width="5" paint-order="stroke">${labels.join('')}</g>`,
    ]
  }

  /** Returns the path of a labeled arrow, and the position of its label. */
  #layoutLabeledArrow(arrow: Arrow, rank: number): [path: string, label: Point] {
    const [from, to] = this.#endpoints(arrow)
    const gap = this.#cellRadius + 3
    if (arrow.arrivedMs === undefined) {
      return [`M${formatPoint(pointTowards(from, to, 0, gap))}L${formatPoint(to)}${cross}`, [to[0], to[1] - 15]]
    }
    const middle = interpolatePoint(from, to, 0.5)
    const control = pointTowards(middle, arrow.from < arrow.to ? to : from, Math.PI / 2, 90 * (rank - 1))
    const [start, tip] = [pointTowards(from, control, 0, gap), pointTowards(to, control, 0, gap)]
    const [left, right] = [0.45, -0.45].map((angle) => formatPoint(pointTowards(tip, control, angle, 9)))
    const tipPoint = formatPoint(tip)
    const path = `M${formatPoint(start)}Q${formatPoint(control)} ${tipPoint}L${left} ${tipPoint} ${right}`
    const share = 0.5 + 0.15 * (rank - 1) * (arrow.from < arrow.to ? 1 : -1)
    return [
      path,
      interpolatePoint(interpolatePoint(start, control, share), interpolatePoint(control, tip, share), share),
    ]
  }

  /**
   * Returns an arrow's endpoints. The arrow for a lost datagram ends at the partition line if there is one, or
   * otherwise before it reaches its receiver.
   */
  #endpoints({ from, to, arrivedMs }: Arrow): [Point, Point] {
    const [start, target] = [this.#positions[from] as Point, this.#positions[to] as Point]
    if (arrivedMs !== undefined) return [start, target]
    const share = this.#film.healedMs === undefined ? 0.6 : (this.#partitionX - start[0]) / (target[0] - start[0] || 1)
    return [start, interpolatePoint(start, target, share)]
  }

  #drawLine({ sentMs, arrivedMs, tone, label }: Arrow, path: string): string {
    const fromMs = this.#timing.toPlaybackMs(sentMs)
    const untilMs = arrivedMs === undefined ? fromMs + lostDatagramDisplayMs : this.#timing.toPlaybackMs(arrivedMs)
    const animation = this.#timeline.drawBetween(fromMs, untilMs, label !== undefined)
    return `<path d="${path}" stroke="${colors[tone]}"${animation}/>`
  }

  /**
   * Draws one SVG element for each state that a peer enters. Each element is shown until the peer's next state change.
   */
  #drawPeers(): string[] {
    const { changes, initial, states } = this.#film
    const spans = this.#positions.map(() => [{ state: initial, fromMs: 0 }])
    for (const { peer, state, atMs } of changes) spans[peer]?.push({ state, fromMs: this.#timing.toPlaybackMs(atMs) })
    return spans.map((ofPeer, peer) => {
      const [x, y] = (this.#positions[peer] as Point).map(roundToTenth)
      const uses = ofPeer.map(({ state, fromMs }, i) => {
        const shown = this.#timeline.showBetween(fromMs, ofPeer[i + 1]?.fromMs)
        return shown === undefined ? '' : `<use href="#s${states.indexOf(state)}" x="${x}" y="${y}"${shown}/>`
      })
      return uses.join('')
    })
  }

  /**
   * Labels peers with their indices. In a cluster that is too large to fit on the rim, only the peers that the captions
   * mention are labeled.
   */
  #drawPeerNumbers(): string[] {
    const isOnRim = this.#positions.length <= maxPeersOnRim
    const named = new Set(this.#film.captions.flatMap(({ about }) => about))
    const numbers = this.#positions.flatMap((place, peer) => {
      if (!isOnRim && !named.has(peer)) return []
      const [x, y] = pointTowards(place, [centerX, centerY], Math.PI, this.#cellRadius + 11).map(Math.round) as [
        number,
        number,
      ]
      const back = isOnRim ? '' : `<rect class="paper" x="${x - 12}" y="${y - 7}" width="24" height="14" rx="5"/>`
      const look = named.has(peer) ? 'class="ink" font-weight="700" font-size="12"' : 'class="soft"'
      return `${back}<text ${look} x="${x}" y="${y + 4}">${peer}</text>`
    })
    return ['<g text-anchor="middle" font-size="9.5">', ...numbers, '</g>']
  }

  #drawCaptions(): string[] {
    const { captions, gauges } = this.#film
    const { captionsAtMs } = this.#timing
    const step = Math.min(lineHeight, (height - 60 - captionsY - gauges.length * 20) / captions.length)
    return captions.map(({ atMs, text }, i) => {
      const y = Math.round(captionsY + i * step)
      const fromMs = captionsAtMs[i] as number
      const box = `x="${timesX - 66}" y="${y - 17}" width="${width - timesX + 56}" height="25" rx="5"`
      return [
        `<rect ${box} fill="${colors.info}" ` +
          `fill-opacity=".16"${this.#timeline.showBetween(fromMs, captionsAtMs[i + 1])}/>`,
        `<g${this.#timeline.showBetween(fromMs)}>`,
        `<text class="soft" x="${timesX}" y="${y}" text-anchor="end" font-size="11">${formatTime(atMs)}</text>`,
        `<text class="ink" x="${textX}" y="${y}">${escapeXML(text)}</text></g>`,
      ].join('')
    })
  }

  /** Draws the clock and the gauges. */
  #drawClockAndGauges(): string[] {
    const clock = this.#drawAtEachTick((ms) => `<text x="${textX + 82}" y="92">${formatTime(ms)}</text>`)
    const gauges = this.#film.gauges.flatMap((gauge, i, { length }) => {
      const y = height - 56 - (length - 1 - i) * 20
      const corner = `x="${textX + 108}" y="${y - 9}"`
      const bar = (share: number, tone: Tone, more = ''): string =>
        `<rect ${corner} width="${roundToTenth(share * 240)}" height="10" fill="${colors[tone]}"${more}/>`
      const values = this.#drawAtEachTick((ms) => {
        const value = valueAt(gauge, ms)
        const reading = `<text class="ink" x="${textX + 356}" y="${y}">${formatReading(gauge, value)}</text>`
        return bar(Math.min(1, value / gauge.max), 'info') + reading
      })
      const label = `<text class="soft" x="${textX}" y="${y}">${escapeXML(gauge.label)}</text>`
      return [label, bar(1, 'dim', ' opacity=".25"'), ...values]
    })
    const label = `<text class="soft" x="${textX}" y="92">virtual time</text>`
    return [label, '<g class="ink" font-size="18" font-weight="600">', ...clock, '</g>', ...gauges]
  }

  /** Calls `draw` for each tick, and shows each result until a different one replaces it. */
  #drawAtEachTick(draw: (virtualMs: number) => string): string[] {
    const ticks = Array.from(
      { length: playbackMs / gaugeUpdateIntervalMs + 1 },
      (_, tick) => tick * gaugeUpdateIntervalMs,
    )
      .map((realMs) => ({ realMs, drawing: draw(this.#timing.toVirtualMs(realMs)) }))
      .filter(({ drawing }, i, all) => drawing !== all[i - 1]?.drawing)
    return ticks.map(
      ({ realMs, drawing }, i) => `<g${this.#timeline.showBetween(realMs, ticks[i + 1]?.realMs)}>${drawing}</g>`,
    )
  }

  #drawLegend(): string[] {
    let x = 28
    return this.#film.states.map((state) => {
      const label = `<text class="soft" x="13" y="4">${escapeXML(state.label)}</text>`
      const entry = `<g transform="translate(${x} ${height - 19})">${drawGlyph(state, 6.5)}${label}</g>`
      x += 40 + state.label.length * 6.6
      return entry
    })
  }
}

/**
 * Returns evenly spaced positions for the peers. They run clockwise around the circle's rim from the top, or fill the
 * circle in a sunflower spiral if there are too many.
 */
function layoutPeers(peers: number): Point[] {
  return Array.from({ length: peers }, (_, i) => {
    const angle = peers <= maxPeersOnRim ? (2 * Math.PI * (i + 0.25)) / peers : i * Math.PI * (3 - Math.sqrt(5))
    const distance = peers <= maxPeersOnRim ? radius - 8 : radius * Math.sqrt((i + 0.5) / peers)
    return [centerX + distance * Math.sin(angle), centerY - distance * Math.cos(angle)]
  })
}

/** Draws a state's glyph as a shape, so that it doesn't depend on a font. */
function drawGlyph({ glyph, tone }: CellState, r: number): string {
  const color = colors[tone]
  const ring = `<circle class="paper" r="8.5" stroke="${color}" stroke-width="${tone === 'dim' ? 1.2 : 2.6}"/>`
  const shapes: Readonly<Record<string, string>> = {
    '●': '<circle r="9"/>',
    '◆': '<path d="M0-12 12 0 0 12-12 0z"/>',
    '★': '<path d="M0-13 3.8-5.3 12.4-4 6.2 2 7.6 10.5 0 6.5-7.6 10.5-6.2 2-12.4-4-3.8-5.3z"/>',
    '×': `${ring}<path d="M-4-4 4 4M4-4-4 4" stroke="${color}" stroke-width="2.6"/>`,
    '◐': `${ring}<path d="M0-9a9 9 0 0 0 0 18z"/>`,
    '?': `${ring}<circle r="3.5"/>`,
  }
  return `<g fill="${color}" transform="scale(${(r / 10).toFixed(2)})">${shapes[glyph] ?? ring}</g>`
}

function getPeerPairKey({ from, to, arrivedMs }: Arrow): string {
  return arrivedMs === undefined ? '' : `${Math.min(from, to)} ${Math.max(from, to)}`
}

function interpolatePoint([fromX, fromY]: Point, [toX, toY]: Point, share: number): Point {
  return [fromX + (toX - fromX) * share, fromY + (toY - fromY) * share]
}

/** Returns the point that is `distance` away from the first point, in the direction of `towards` rotated by `angle`. */
function pointTowards([x, y]: Point, towards: Point, angle: number, distance: number): Point {
  const direction = Math.atan2(towards[1] - y, towards[0] - x) + angle
  return [x + distance * Math.cos(direction), y + distance * Math.sin(direction)]
}

function formatPoint([x, y]: Point): string {
  return `${Math.round(x)} ${Math.round(y)}`
}

function roundToTenth(value: number): number {
  return Math.round(value * 10) / 10
}
