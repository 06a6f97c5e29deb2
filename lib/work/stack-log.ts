/** Logs the stack traces of handler errors on the peer that ran the handler. */
import { shortErrorMessage } from '../peer/health/problems.js'
import { isSystemName } from '../peer/names.js'
import type { PeerPort } from '../peer/port.js'

/** The period that `maxLines` and `maxLinesPerName` apply to. Each distinct stack trace is logged once per period. */
const rateLimitPeriodMs = 60_000
const maxLines = 50
/** The maximum number of log lines per handler and period, so that one noisy handler can't use up `maxLines`. */
const maxLinesPerName = 5
/** The maximum number of errors in one log line, counting the thrown error and its causes. */
const maxErrors = 4
/** The maximum length of one error's stack frames, in characters. */
const maxFramesLength = 2_000

/** Logs the stack trace of a handler's error, subject to rate limits. Never throws. */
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
  // Log calls at a lower level, because the caller receives the error, which might be an ordinary response such as "not
  // found".
  const level = kind === 'call' ? 'info' : 'warn'
  port.problems.logPrivate(level, `stack of a failed ${kind} of ${JSON.stringify(name)}: ${stack}`)
}

class StackLogLimiter {
  /** The stack traces that have been logged in this period, by handler. */
  readonly #loggedStacks = new Map<string, readonly string[]>()
  #remainingLines = 0
  #periodEndsAt = -Infinity

  /** Returns whether the rate limits allow an error to be logged, and if so, counts it toward them. */
  tryAcquire(handler: string, origin: string, now: number): boolean {
    if (now >= this.#periodEndsAt) {
      this.#loggedStacks.clear()
      this.#remainingLines = maxLines
      this.#periodEndsAt = now + rateLimitPeriodMs
    }
    const origins = this.#loggedStacks.get(handler) ?? []
    if (this.#remainingLines === 0 || origins.length === maxLinesPerName || origins.includes(origin)) return false
    this.#loggedStacks.set(handler, [...origins, origin])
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
    // Reading a proxy or a getter can throw.
  }
  return errors
}
