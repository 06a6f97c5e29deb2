// Use `get-east-asian-width` directly instead of `string-width`, which also needs `Intl.Segmenter`. That crashes
// Node.js builds with small ICU.
import { eastAsianWidth } from 'get-east-asian-width'
import { sanitize } from '../common/output.js'

/** The style of a piece of text on a color terminal. */
export type TextStyle = 'title' | 'info' | 'good' | 'warn' | 'bad' | 'dim' | 'usual'

/** The ANSI escape code (ECMA-48 SGR parameter) for each text style. */
const sgrCodes: Readonly<Record<TextStyle, string>> = {
  title: '1',
  info: '36',
  good: '32',
  warn: '33',
  bad: '31;1',
  dim: '2',
  usual: '',
}

/** A piece of text and its style. */
export interface StyledText {
  readonly text: string
  readonly look?: TextStyle
}

/** One line on the screen. */
export type StyledLine = readonly StyledText[]

/** Characters that are invisible or change the text direction. They could make two different names look the same. */
const misleadingCharacters = /[\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu
/** Characters with a width of zero in most terminals. */
const zeroWidthPattern = /\p{Mn}|\p{Me}/u

/** Removes control characters and misleading characters from a string received from another peer. */
export function sanitizeText(text: string): string {
  return sanitize(text.replaceAll(misleadingCharacters, ''))
}

/** Returns the width of a string in terminal columns. */
export function displayWidth(text: string): number {
  let width = 0
  for (const character of text) width += characterWidth(character)
  return width
}

function characterWidth(character: string): number {
  if (character.charCodeAt(0) < 0x300) return 1
  if (zeroWidthPattern.test(character)) return 0
  return eastAsianWidth(character.codePointAt(0) ?? 0)
}

/** Truncates or pads a string to the given width. */
export function fitToWidth(text: string, width: number, align: 'left' | 'right' = 'left'): string {
  const missing = width - displayWidth(text)
  if (missing >= 0) return align === 'left' ? text + ' '.repeat(missing) : ' '.repeat(missing) + text
  let cut = ''
  let used = 1
  for (const character of text) {
    used += characterWidth(character)
    if (used > width) break
    cut += character
  }
  return width <= 0 ? '' : `${cut}…${' '.repeat(Math.max(0, width - displayWidth(cut) - 1))}`
}

/** Renders a line as a string, truncated to the terminal's width. */
export function renderLine(line: StyledLine, columns: number, hasColours: boolean): string {
  let drawn = ''
  let left = columns
  for (const { text, look = 'usual' } of line) {
    const width = displayWidth(text)
    const shown = width <= left ? text : fitToWidth(text, left)
    const code = sgrCodes[look]
    drawn += hasColours && code !== '' && shown !== '' ? `\u001b[${code}m${shown}\u001b[0m` : shown
    left -= Math.min(width, left)
  }
  return drawn.trimEnd()
}

/** A column of a table. */
export interface Column {
  readonly title: string
  readonly align?: 'left' | 'right'
}

/** Formats a table. Each column is as wide as its longest cell. */
export function renderTable(columns: readonly Column[], rows: readonly (readonly StyledText[])[]): StyledLine[] {
  const titles = columns.map(({ title }) => ({ text: title, look: 'dim' as const }))
  const lines: readonly (readonly StyledText[])[] = [titles, ...rows]
  const widths = columns.map((_, i) => lines.reduce((max, line) => Math.max(max, displayWidth(line[i]?.text ?? '')), 0))
  return lines.map((line) =>
    columns.map(({ align }, i) => {
      const { text = '', look = 'usual' } = line[i] ?? {}
      return { text: `${fitToWidth(text, widths[i] ?? 0, align)}  `, look }
    }),
  )
}
