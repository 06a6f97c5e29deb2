/** A run of a server, from start to stop. */
export interface ServerSession {
  readonly id: string
  /** Start in unix time, ms. Releases up to 1.2.0 compare it with their own. */
  readonly since: number
  /** Whether the server publishes the number of its messages. Releases up to 1.1.0 do not. */
  readonly counts?: boolean
}

/** Whether a value from the network is a session. */
export function isServerSession(value: unknown): value is ServerSession {
  const { id, since } = Object(value) as Partial<ServerSession>
  return typeof id === 'string' && Number.isFinite(since)
}

/** A session of another server, and the count of its messages that are meant for this server. */
export class RemoteServer {
  readonly session: ServerSession
  #hasWelcomed = false
  /**
   * How many of the other server's messages predate its welcome, have arrived, or were reported as missed. Undefined
   * while unknown.
   */
  #accountedMessages: number | undefined
  readonly #startedLater: boolean

  /** @param isYounger whether the other server started after this server */
  constructor(session: ServerSession, startedLater: boolean) {
    this.session = session
    this.#startedLater = startedLater
    if (this.#startedLater) this.#accountedMessages = 0
  }

  /** Whether the other server has welcomed this server. */
  get hasWelcomed(): boolean {
    return this.#hasWelcomed
  }

  /** Whether the other server's messages from now on were sent after this server started. */
  get sendsNewMessages(): boolean {
    return this.#startedLater || this.#hasWelcomed
  }

  /** Records the other server's welcome. `sent` is the number of its earlier messages, if it counts them. */
  recordWelcome(sent: number | undefined): void {
    this.#hasWelcomed = true
    this.#accountedMessages ??= sent
  }

  recordReceived(messages: number): void {
    if (this.#accountedMessages !== undefined) this.#accountedMessages += messages
  }

  /**
   * Takes the total that the other server has sent. Returns the number of messages that are newly known to be missed.
   */
  takeMissedCount(sent: number): number {
    if (this.#accountedMessages === undefined || sent <= this.#accountedMessages) return 0
    const missed = sent - this.#accountedMessages
    this.#accountedMessages = sent
    return missed
  }
}
