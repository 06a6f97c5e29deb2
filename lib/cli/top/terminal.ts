import type { ReadStream, WriteStream } from 'node:tty'
import { renderLine, type StyledLine } from './style.js'

const csiPrefix = '\u001b['
/** Switches to the alternate screen, hides the cursor and disables line wrapping. */
const enterFullScreen = `${csiPrefix}?1049h${csiPrefix}?25l${csiPrefix}?7l`
const leaveFullScreen = `${csiPrefix}?7h${csiPrefix}?25h${csiPrefix}?1049l`

/** Maps the characters and escape sequences that a terminal sends to actions. */
const keyBindings: Readonly<Record<string, KeyAction>> = {
  q: 'quit',
  Q: 'quit',
  '\u0003': 'quit',
  '\u0004': 'quit',
  ' ': 'pause',
  p: 'pause',
  j: 'down',
  k: 'up',
  '\u001b[B': 'down',
  '\u001b[A': 'up',
  '\u001bOB': 'down',
  '\u001bOA': 'up',
  '\u001b[6~': 'pageDown',
  '\u001b[5~': 'pageUp',
  '\u001b[H': 'top',
  '\u001bOH': 'top',
  g: 'top',
}

/** Matches one key press: a single character or an escape sequence. */
const keyPressPattern = /\u001b(?:\[[\d;]*|O)[A-Za-z~]|[^]/gu

/** An action that a key is bound to. */
export type KeyAction = 'quit' | 'pause' | 'down' | 'up' | 'pageDown' | 'pageUp' | 'top'

/**
 * Shows full-screen output on a terminal between `open` and `close`. It also restores the terminal when the process
 * exits.
 */
export class Terminal {
  readonly #input: ReadStream
  readonly #output: WriteStream
  readonly #hasColors: boolean
  #isOpen = false
  /** The lines to draw once the previous write has drained. */
  #pendingLines: readonly StyledLine[] | undefined
  #isWaitingForDrain = false
  readonly #onKey: (key: KeyAction) => void
  readonly #onResize: () => void
  readonly #onData = (data: Buffer): void => {
    // One chunk can contain several key presses.
    for (const [pressed] of data.toString().matchAll(keyPressPattern)) {
      const action = keyBindings[pressed]
      if (action !== undefined && this.#isOpen) this.#onKey(action)
    }
  }
  readonly #closeOnExit = (): void => this.close()

  constructor(
    input: ReadStream,
    output: WriteStream,
    hasColours: boolean,
    { key, resized }: { key: (key: KeyAction) => void; resized: () => void },
  ) {
    this.#input = input
    this.#output = output
    this.#hasColors = hasColours
    this.#onKey = key
    this.#onResize = resized
  }

  get rows(): number {
    return this.#output.rows
  }

  open(): void {
    this.#isOpen = true
    // Restore the terminal even after an uncaught exception.
    process.once('exit', this.#closeOnExit)
    this.#output.on('resize', this.#onResize)
    this.#output.write(enterFullScreen)
    if (this.#input.isTTY) this.#input.setRawMode(true)
    this.#input.on('data', this.#onData).resume()
  }

  close(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    process.off('exit', this.#closeOnExit)
    this.#output.off('resize', this.#onResize)
    this.#input.off('data', this.#onData).pause()
    if (this.#input.isTTY) this.#input.setRawMode(false)
    this.#output.write(leaveFullScreen)
  }

  /** Replaces the screen's content. If the terminal is slow, intermediate frames are skipped. */
  show(lines: readonly StyledLine[]): void {
    if (!this.#isOpen) return
    if (this.#isWaitingForDrain) {
      this.#pendingLines = lines
      return
    }
    const { columns, rows } = this.#output
    const drawn = lines.slice(0, rows).map((line) => `${renderLine(line, columns, this.#hasColors)}${csiPrefix}K`)
    this.#isWaitingForDrain = !this.#output.write(`${csiPrefix}H${drawn.join('\r\n')}${csiPrefix}J`)
    if (this.#isWaitingForDrain) this.#output.once('drain', () => this.#onDrain())
  }

  #onDrain(): void {
    this.#isWaitingForDrain = false
    const lines = this.#pendingLines
    this.#pendingLines = undefined
    if (lines !== undefined) this.show(lines)
  }
}
