import type { Notice } from '../../gossip/effects.js'
import { systemKey } from '../names.js'
import { perKindMax, type Problem, problemKinds, type Problems, textLengthMax } from '../health/problems.js'

/** The advert with a peer's problems, as JSON. Earlier releases pass it on unread. */
const advertName = 'health'
const advertKey = systemKey(advertName)
/** Larger adverts of other peers are ignored, and the own one leaves out problems to fit. */
const advertBytesMax = 16 << 10

/** Publishes the own problems to all peers, and keeps theirs. */
export class ProblemReports {
  /** Only peers with problems. Bounded by the members. */
  readonly byPeer = new Map<string, readonly Problem[]>()
  readonly #problems: Problems
  readonly #advertise: (name: string, value: Uint8Array | undefined) => boolean
  #revision = 0
  #isAdvertised = false

  constructor(problems: Problems, advertise: (name: string, value: Uint8Array | undefined) => boolean) {
    this.#problems = problems
    this.#advertise = advertise
  }

  /** Publishes the problems if they have changed. */
  publish(): void {
    const { revision } = this.#problems
    if (revision === this.#revision) return
    const value = encode(this.#problems.standing)
    try {
      if ((value !== undefined || this.#isAdvertised) && !this.#advertise(advertName, value)) return
      this.#isAdvertised = value !== undefined
    } catch {
      // a small maxValueBytes has no room for it, and an outdated list must not stay
      this.#isAdvertised &&= !this.#advertise(advertName, undefined)
    }
    this.#revision = revision
  }

  take(notice: Notice): void {
    if (notice.kind === 'set' && notice.key === advertKey) this.byPeer.set(notice.peer, decode(notice.value))
    else if (notice.kind === 'peer:forgotten' || (notice.kind === 'delete' && notice.key === advertKey)) {
      this.byPeer.delete(notice.peer)
    }
  }
}

function encode(problems: readonly Problem[]): Uint8Array | undefined {
  if (problems.length === 0) return undefined
  const bytes = new TextEncoder().encode(JSON.stringify(problems))
  return bytes.length <= advertBytesMax ? bytes : encode(problems.slice(0, -1))
}

function decode(bytes: Uint8Array): Problem[] {
  try {
    const list: unknown = bytes.length > advertBytesMax ? [] : JSON.parse(new TextDecoder().decode(bytes))
    return (list as Problem[])
      .filter(isProblem)
      .slice(0, perKindMax * problemKinds.length)
      .map(({ kind, subject, cause, remedy, since }) => ({ kind, subject, cause, remedy, since }))
  } catch {
    return []
  }
}

function isProblem({ kind, subject, cause, remedy, since }: Problem): boolean {
  const isText = (text: unknown): boolean => typeof text === 'string' && text.length <= textLengthMax
  return [kind, subject, cause, remedy].every(isText) && Number.isFinite(since)
}
