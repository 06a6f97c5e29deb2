/** A run of a server, from start to stop. */
export interface Session {
  readonly id: string
  /** Start in unix time, ms. Releases up to 1.2.0 compare it with their own. */
  readonly since: number
  /** Whether the server publishes the number of its messages. Releases up to 1.1.0 do not. */
  readonly counts?: boolean
}

/** Whether a value from the network is a session. */
export function isSession(value: unknown): value is Session {
  const { id, since } = Object(value) as Partial<Session>
  return typeof id === 'string' && Number.isFinite(since)
}

/** A session of another server, and the count of its messages that are meant for this server. */
export class RemoteServer {
  readonly session: Session
  #isWelcoming = false
  /**
   * How many of the other server's messages predate its welcome, have arrived, or were reported as missed. Undefined
   * while unknown.
   */
  #counted: number | undefined
  readonly #isYounger: boolean

  /** @param isYounger whether the other server started after this server */
  constructor(session: Session, isYounger: boolean) {
    this.session = session
    this.#isYounger = isYounger
    if (this.#isYounger) this.#counted = 0
  }

  /** Whether the other server has welcomed this server. */
  get isWelcoming(): boolean {
    return this.#isWelcoming
  }

  /** Whether the other server's messages from now on were sent after this server started. */
  get isCurrent(): boolean {
    return this.#isYounger || this.#isWelcoming
  }

  /** Records the other server's welcome. `sent` is the number of its earlier messages, if it counts them. */
  welcomed(sent: number | undefined): void {
    this.#isWelcoming = true
    this.#counted ??= sent
  }

  received(messages: number): void {
    if (this.#counted !== undefined) this.#counted += messages
  }

  /**
   * Takes the total that the other server has sent. Returns the number of messages that are newly known to be missed.
   */
  missedOf(sent: number): number {
    if (this.#counted === undefined || sent <= this.#counted) return 0
    const missed = sent - this.#counted
    this.#counted = sent
    return missed
  }
}
