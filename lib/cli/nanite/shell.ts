import { start, type REPLServer, writer } from 'node:repl'
import { inspect, type InspectOptions } from 'node:util'
import type { Mapper } from '../../nanite/index.js'
import { escapeControlsInLines } from '../../common/escapes.js'
import { sanitize } from '../common/output.js'
import { rubyToJavaScript } from './ruby.js'

/** Input and output of a shell. */
export interface ShellStreams {
  readonly input: NodeJS.ReadableStream
  readonly output: NodeJS.WritableStream
  readonly isTerminal: boolean
  /** The history file, which is only used on a terminal. */
  readonly history: string
  /** Called when a request or push is sent to a route that no agent serves. */
  readonly unserved?: (route: string) => void
}

type Completer = (line: string, done: (error: Error | null, found?: [string[], string]) => void) => void

/** The REPL members that this shell overrides, although Node's types declare them read-only. */
interface MutableREPL {
  eval: REPLServer['eval']
  completer: Completer
}

/**
 * Runs a JavaScript REPL in which the mapper is available as `Nanite`, as in
 * `Nanite.request('/mock/list', (res) => p(res))`. Resolves at the end of the input or on `.exit`.
 */
export async function runShell(mapper: Mapper, streams: ShellStreams): Promise<void> {
  const { input, output, isTerminal, history, unserved } = streams
  const checked =
    (send: 'request' | 'push') =>
    (route: string, ...rest: never[]): unknown => {
      const sent = (mapper[send] as (route: string, ...rest: never[]) => unknown)(route, ...rest)
      if (sent === false) unserved?.(route)
      return sent
    }
  const repl = start({
    input,
    output,
    terminal: isTerminal,
    prompt: isTerminal ? '>> ' : '',
    ignoreUndefined: true,
    useGlobal: false,
    writer: (value) => inspectSafely(value, { ...writer.options, colors: isTerminal }),
  })
  const p = (...values: unknown[]): void => {
    for (const value of values) output.write(`${inspectSafely(value, { depth: 10, colors: isTerminal })}\n`)
    if (isTerminal) repl.displayPrompt(true)
  }
  const nanite = {
    request: checked('request'),
    push: checked('push'),
    agents: mapper.agents.bind(mapper),
    mapper,
  }
  const define = (context: object): void => void Object.assign(context, { Nanite: nanite, p })
  define(repl.context)
  // The `.clear` command creates a new context, which needs these globals too.
  repl.on('reset', define)
  const mutable = repl as unknown as MutableREPL
  const evaluate = mutable.eval
  mutable.eval = (code, ...rest) => evaluate.call(repl, rubyToJavaScript(code), ...rest)
  const complete = mutable.completer
  mutable.completer = (line, done) => {
    const typed = /\b(?:request|push)\(\s*['"]([^'"]*)$/.exec(line)?.[1]
    if (typed === undefined) return complete.call(repl, line, done)
    return done(null, [listServices(mapper).filter((service) => service.startsWith(typed)), typed])
  }
  repl.defineCommand('agents', {
    help: 'List the reachable agents',
    action() {
      output.write(formatAgents(mapper))
      this.displayPrompt()
    },
  })
  if (isTerminal) repl.setupHistory(history, () => undefined)
  await new Promise<void>((resolve) => repl.once('exit', resolve))
}

/**
 * Like `inspect`, but also escapes control characters in error messages and characters that change the text direction.
 * Color codes are preserved.
 */
function inspectSafely(value: unknown, options: InspectOptions): string {
  // eslint-disable-next-line no-control-regex
  const parts = inspect(value, options).split(/(\u001b\[(?:1|22|4|24|3\d|90)m)/)
  return parts.map((part, at) => (at % 2 === 0 ? escapeControlsInLines(part) : part)).join('')
}

/** Returns the routes that agents serve. */
function listServices(mapper: Mapper): string[] {
  return [...new Set(mapper.agents().flatMap(({ services }) => services))].sort()
}

/** Formats the agents, one per line. */
export function formatAgents(mapper: Mapper): string {
  const agents = mapper.agents().sort((a, b) => (a.identity < b.identity ? -1 : 1))
  const lines = agents.map(({ identity, status, tags, services }) => {
    const marks = tags.length === 0 ? '' : `  [${tags.join(' ')}]`
    // Strings from agents can contain control characters.
    return `${sanitize(`${identity}  ${inspect(status, { breakLength: Infinity })}  ${services.join(' ')}${marks}`)}\n`
  })
  return lines.length === 0 ? 'no reachable agents\n' : lines.join('')
}
