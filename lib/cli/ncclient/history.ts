import { readFile, writeFile } from 'node:fs/promises'

const maxLines = 1_000

/** The shell's input history, newest first. It is stored in a file that only its owner can read. */
export class History {
  readonly #file: string
  lines: string[]

  private constructor(file: string, lines: string[]) {
    this.#file = file
    this.lines = lines
  }

  /** Loads the history. A missing or unreadable file is treated as empty. */
  static async open(file: string): Promise<History> {
    const text = await readFile(file, 'utf8').catch(() => '')
    return new History(
      file,
      text
        .split('\n')
        .filter((line) => line !== '')
        .slice(0, maxLines),
    )
  }

  /** Saves the history, ignoring any errors. */
  async save(): Promise<void> {
    const text = this.lines
      .slice(0, maxLines)
      .map((line) => `${line}\n`)
      .join('')
    await writeFile(this.#file, text, { mode: 0o600 }).catch(() => undefined)
  }
}
