/** Writes the stacks of handlers' errors to the logger of their own peer. */
import { shortMessageOf } from '../peer/health/problems.js'
import { isSystems } from '../peer/names.js'
import type { PeerPort } from '../peer/port.js'

/** The limits below hold for this time, in which each stack is written once. */
const periodMs = 60_000
const linesMax = 50
/** Keeps one noisy handler from using up all lines. */
const linesPerNameMax = 5
/** Most errors of a line: the thrown one and its causes. */
const errorsMax = 4
/** Most characters of the frames of one error. */
const framesLengthMax = 2_000

/** Never throws. */
export function logStack(port: PeerPort, kind: 'call' | 'push' | 'job', name: string, thrown: unknown): void {
  if (!port.problems.hasLogger || isSystems(name)) return
  const errors = chainOf(thrown)
  const origin = errors.map(({ frames }) => frames).join('')
  if (
    origin === '' ||
    !port.own(StackBudget, () => new StackBudget()).take(`${kind} ${name}`, origin, port.clock.now())
  )
    return
  const stack = errors.map(({ head, frames }) => head + frames).join('; caused by ')
  // A caller gets its error, which may be an ordinary answer such as "not found".
  const level = kind === 'call' ? 'info' : 'warn'
  port.problems.write(level, `stack of a failed ${kind} of ${JSON.stringify(name)}: ${stack}`)
}

class StackBudget {
  /** The origins that have a line in this period, by handler. */
  readonly #written = new Map<string, readonly string[]>()
  #left = 0
  #endsAt = -Infinity

  /** Returns whether an error gets a line. */
  take(handler: string, origin: string, now: number): boolean {
    if (now >= this.#endsAt) {
      this.#written.clear()
      this.#left = linesMax
      this.#endsAt = now + periodMs
    }
    const origins = this.#written.get(handler) ?? []
    if (this.#left === 0 || origins.length === linesPerNameMax || origins.includes(origin)) return false
    this.#written.set(handler, [...origins, origin])
    this.#left--
    return true
  }
}

function chainOf(thrown: unknown): { readonly head: string; readonly frames: string }[] {
  const errors = []
  try {
    for (let error = thrown as Error | undefined; error && errors.length < errorsMax; error = error.cause as Error) {
      const frames =
        String(error.stack)
          .match(/(?<=^ {3}) at .*/gm)
          ?.join('') ?? ''
      const head = `${shortMessageOf(error.name ?? 'Error')}: ${shortMessageOf(error)}`
      errors.push({ head, frames: frames.slice(0, framesLengthMax) })
    }
  } catch {
    // a proxy or a getter may throw when it is read
  }
  return errors
}
