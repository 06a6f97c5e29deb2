import { createAxis, type Axis, type Curve, type Scale } from './axis.js'

const blocks = ' ▁▂▃▄▅▆▇█'

/** Draws a curve as text for a terminal. Returns an empty string if the curve has no duration. */
export function plot(curve: Curve, scale: Scale, columns = 60, rows = 6): string {
  if (!hasDuration(curve)) return ''
  const axis = createAxis(curve, scale, 1)
  const shares = Array.from({ length: columns }, (_, column) => fractionAt(curve, axis.msAt((column + 1) / columns)))
  const lines = Array.from({ length: rows }, (_, row) => {
    const below = rows - 1 - row
    const label = row === 0 ? '100 %' : ''
    const line = shares.map((share) => blocks[Math.max(0, Math.min(8, Math.round((share * rows - below) * 8)))])
    return `${label.padStart(5)} │${line.join('')}`
  })
  return [...lines, ...drawAxis(axis, columns)].join('\n')
}

/**
 * Draws the time axis as two lines of text: the axis with its ticks, and the labels. A label that would touch the
 * previous one is omitted.
 */
function drawAxis({ labels }: Axis, columns: number): [string, string] {
  const head = '  0 % └'
  let [rule, texts] = [head + '─'.repeat(columns), '']
  for (const [place, text] of labels) {
    const column = head.length - 1 + Math.round(place * columns)
    const start = column - Math.floor((text.length - 1) / 2)
    if (start <= texts.length) continue
    texts = texts.padEnd(start) + text
    rule = rule.slice(0, column) + (place === 0 ? '├' : '┬') + rule.slice(column + 1)
  }
  return [rule, texts]
}

/** Draws a curve as an SVG file. */
export function plotSVG(curve: Curve, scale: Scale, title: string, width = 640, height = 320): string {
  const margin = 48
  const axis = createAxis(hasDuration(curve) ? curve : [[1e-3, 0]], scale, 4)
  const x = (place: number): number => margin + place * (width - 2 * margin)
  const y = (share: number): number => height - margin - share * (height - 2 * margin)
  const points = curve.map(([ms, share]) => `${x(axis.positionOf(ms)).toFixed(1)},${y(share).toFixed(1)}`).join(' ')
  const rows = [0, 0.25, 0.5, 0.75, 1].map((share) => {
    const at = y(share).toFixed(1)
    const rule = `<line x1="${margin}" x2="${width - margin}" y1="${at}" y2="${at}" stroke="#ddd"/>`
    return `${rule}<text x="${margin - 6}" y="${at}" text-anchor="end" dy="4">${share * 100} %</text>`
  })
  const columns = axis.labels.map(([place, label]) => {
    const at = x(place).toFixed(1)
    const rule = `<line x1="${at}" x2="${at}" y1="${margin}" y2="${height - margin}" stroke="#ddd"/>`
    return `${rule}<text x="${at}" y="${height - margin + 18}" text-anchor="middle">${label}</text>`
  })
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" font-family="sans-serif" font-size="12">`,
    `<rect width="100%" height="100%" fill="#fff"/>`,
    `<text x="${width / 2}" y="24" text-anchor="middle" font-size="14">${escapeXML(title)}</text>`,
    ...rows,
    ...columns,
    `<polyline points="${points}" fill="none" stroke="#0a6" stroke-width="2"/>`,
    '</svg>\n',
  ].join('\n')
}

function hasDuration(curve: Curve): boolean {
  return (curve.at(-1)?.[0] ?? 0) > 0
}

function fractionAt(curve: Curve, ms: number): number {
  let share = 0
  for (const [atMs, reached] of curve) {
    if (atMs > ms) break
    share = reached
  }
  return share
}

/** Escapes a string for use as the content of an SVG element. */
export function escapeXML(text: string): string {
  return text.replace(/&/g, '&amp;').replace(/</g, '&lt;')
}
