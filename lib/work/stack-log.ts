/** Writes the stacks of handlers' errors to the logger of their own peer. */
import { shortErrorMessage } from '../peer/health/problems.js'
import { isSystemName } from '../peer/names.js'
import type { PeerPort } from '../peer/port.js'

/** The limits below hold for this time, in which each stack is written once. */
const periodMs = 60_000
const maxLines = 50
/** Keeps one noisy handler from using up all lines. */
const maxLinesPerName = 5
/** Most errors of a line: the thrown one and its causes. */
const maxErrors = 4
/** Most characters of the frames of one error. */
const maxFramesLength = 2_000

/** Never throws. */
export function logStack(port: PeerPort, kind: 'call' | 'push' | 'job', name: string, thrown: unknown): void {
  if (!port.problems.hasLogger || isSystemName(name)) return
  const errors = getCauseChain(thrown)
  const origin = errors.map(({ frames }) => frames).join('')
  if (
    origin === '' ||
    !port
      .getOrCreate(StackLogLimiter, () => new StackLogLimiter())
      .tryAcquire(`${kind} ${name}`, origin, port.clock.now())
  )
    return
  const stack = errors.map(({ head, frames }) => head + frames).join('; caused by ')
  // A caller gets its error, which may be an ordinary answer such as "not found".
  const level = kind === 'call' ? 'info' : 'warn'
  port.problems.logPrivate(level, `stack of a failed ${kind} of ${JSON.stringify(name)}: ${stack}`)
}

class StackLogLimiter {
  /** The origins that have a line in this period, by handler. */
  readonly #written = new Map<string, readonly string[]>()
  #remainingLines = 0
  #endsAt = -Infinity

  /** Returns whether an error gets a line. */
  tryAcquire(handler: string, origin: string, now: number): boolean {
    if (now >= this.#endsAt) {
      this.#written.clear()
      this.#remainingLines = maxLines
      this.#endsAt = now + periodMs
    }
    const origins = this.#written.get(handler) ?? []
    if (this.#remainingLines === 0 || origins.length === maxLinesPerName || origins.includes(origin)) return false
    this.#written.set(handler, [...origins, origin])
    this.#remainingLines--
    return true
  }
}

function getCauseChain(thrown: unknown): { readonly head: string; readonly frames: string }[] {
  const errors = []
  try {
    for (let error = thrown as Error | undefined; error && errors.length < maxErrors; error = error.cause as Error) {
      const frames =
        String(error.stack)
          .match(/(?<=^ {3}) at .*/gm)
          ?.join('') ?? ''
      const head = `${shortErrorMessage(error.name ?? 'Error')}: ${shortErrorMessage(error)}`
      errors.push({ head, frames: frames.slice(0, maxFramesLength) })
    }
  } catch {
    // a proxy or a getter may throw when it is read
  }
  return errors
}
