import type { WriteStream } from 'node:tty'

/**
 * Prints the demo's output, one line per step. Colors are only used on a terminal, and only if `NO_COLOR` isn't set.
 */
export class Screen {
  readonly #out: Pick<WriteStream, 'write' | 'isTTY'>
  readonly #hasColors: boolean

  constructor(out: Pick<WriteStream, 'write' | 'isTTY'>, env: NodeJS.ProcessEnv = process.env) {
    this.#out = out
    this.#hasColors = out.isTTY && !env['NO_COLOR']
  }

  line(text: string): void {
    this.#out.write(`${text}\n`)
  }

  /** Prints a step's duration, title and result. */
  step(ms: number, title: string, text: string): void {
    const time = `${ms.toLocaleString('en', { maximumFractionDigits: ms < 100 ? 1 : 0 })} ms`.padStart(10)
    this.line(`${this.#colorize(32, time)}  ${this.#colorize(1, title.padEnd(8))}  ${text}`)
  }

  /** Prints an additional, indented line for the previous step. */
  detail(text: string): void {
    this.line(`${' '.repeat(22)}${text}`)
  }

  #colorize(colour: number, text: string): string {
    return this.#hasColors ? `\u001b[${colour}m${text}\u001b[0m` : text
  }
}
