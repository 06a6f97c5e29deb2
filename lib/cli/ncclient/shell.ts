import { createInterface } from 'node:readline'
import { escapeControlsInLines } from '../../common/escapes.js'
import { parseCall } from './call.js'
import type { History } from './history.js'
import type { ControlRequests } from './requests.js'

const prompt = 'NC-#: '
const dotCommands = ['.lc', '.help', '.exit']

/**
 * The `ncclient` shell, which executes input lines in order. Lines are parsed rather than evaluated, and can only call
 * the functions of {@link ControlRequests}.
 */
export class Shell {
  readonly #requests: ControlRequests
  readonly #input: NodeJS.ReadableStream
  readonly #output: NodeJS.WritableStream
  readonly #errors: NodeJS.WritableStream
  /** The input history. Only set if the input is a terminal. */
  readonly #history: History | undefined

  constructor(
    requests: ControlRequests,
    input: NodeJS.ReadableStream,
    output: NodeJS.WritableStream,
    errors: NodeJS.WritableStream,
    history: History | undefined,
  ) {
    this.#requests = requests
    this.#input = input
    this.#output = output
    this.#errors = errors
    this.#history = history
  }

  /** Runs until the end of the input or `.exit`. Resolves with whether any line failed. */
  async run(): Promise<boolean> {
    const history = this.#history
    const lines = createInterface({
      input: this.#input,
      prompt,
      terminal: history !== undefined,
      ...(history === undefined ? {} : { output: this.#output, history: history.lines }),
      removeHistoryDuplicates: true,
      completer: (line: string, done: (error: null, result: [string[], string]) => void) => {
        void this.complete(line).then((result) => done(null, result))
      },
    })
    lines.on('history', (kept: string[]) => history && (history.lines = kept))
    let failed = false
    if (history) lines.prompt()
    for await (const line of lines) {
      if (line.trim() === '.exit') break
      failed = !(await this.#runLine(line.trim())) || failed
      if (history) lines.prompt()
    }
    lines.close()
    await history?.save()
    return failed
  }

  /** Returns the completions for the end of a line, and the substring that they replace. */
  async complete(line: string): Promise<[string[], string]> {
    const [, channel] = /^(?:nc\.)?show(?:channel|client)\(['"]([^'"]*)$/.exec(line) ?? []
    if (channel !== undefined) {
      const names = await this.#requests.channels().catch(() => [])
      return [names.filter((name) => name.startsWith(channel)), channel]
    }
    const names = ['nc', ...this.#functionNames.flatMap((name) => [`${name}(`, `nc.${name}(`]), ...dotCommands]
    return [names.filter((name) => name.startsWith(line)), line]
  }

  get #functionNames(): string[] {
    return Object.keys(this.#requests.functions)
  }

  async #runLine(line: string): Promise<boolean> {
    try {
      if (line === '') return true
      const result = line.startsWith('.') ? this.#runDotCommand(line) : await this.#runFunctionCall(line)
      const text = typeof result === 'string' ? result : (JSON.stringify(result, null, 2) ?? 'undefined')
      this.#output.write(`${escapeControlsInLines(text)}\n`)
      return true
    } catch (error) {
      this.#errors.write(`${escapeControlsInLines(error instanceof Error ? error.message : String(error))}\n`)
      return false
    }
  }

  #runDotCommand(line: string): string {
    if (line === '.lc') return ['nc', ...this.#functionNames].map((name) => ` - ${name}`).join('\n')
    if (line === '.help') {
      const usages = Object.values(this.#requests.functions).map(({ usage }) => usage)
      return [...usages, '.lc    list the functions', '.exit  exit the shell'].join('\n')
    }
    throw new Error(`command must be one of ${dotCommands.join(', ')}, got ${line}`)
  }

  async #runFunctionCall(line: string): Promise<unknown> {
    const { name, values } = parseCall(line)
    if (name === 'nc' && values === undefined) return this.#requests.agent
    const found = this.#functionNames.includes(name) ? this.#requests.functions[name] : undefined
    if (found === undefined)
      throw new Error(`function must be one of nc, ${this.#functionNames.join(', ')}, got ${name}`)
    return values === undefined ? `a function: ${found.usage}` : found.run(...values)
  }
}
