/** A single run of a server, from startup to shutdown. */
export interface ServerSession {
  readonly id: string
  /** When the run started, in Unix ms. Releases up to 1.2.0 compare this with their own start time. */
  readonly since: number
  /** Whether the server publishes its message count. Releases up to 1.1.0 don't. */
  readonly counts?: boolean
}

/** Whether a value received from the network is a valid session. */
export function isServerSession(value: unknown): value is ServerSession {
  const { id, since } = Object(value) as Partial<ServerSession>
  return typeof id === 'string' && Number.isFinite(since)
}

/** Tracks another server's session, and counts its messages in order to detect losses. */
export class RemoteServer {
  readonly session: ServerSession
  #hasWelcomed = false
  /**
   * The number of the other server's messages that predate its welcome, have arrived, or were reported as missed.
   * Undefined while it is unknown.
   */
  #accountedMessages: number | undefined
  readonly #startedLater: boolean

  /** @param startedLater whether the other server started after this one */
  constructor(session: ServerSession, startedLater: boolean) {
    this.session = session
    this.#startedLater = startedLater
    if (this.#startedLater) this.#accountedMessages = 0
  }

  /** Whether the other server has welcomed this server. */
  get hasWelcomed(): boolean {
    return this.#hasWelcomed
  }

  /** Whether any message that arrives from the other server from now on was sent after this server started. */
  get areMessagesCurrent(): boolean {
    return this.#startedLater || this.#hasWelcomed
  }

  /**
   * Records the other server's welcome. `sent` is the number of messages that it had sent before, if it counts them.
   */
  recordWelcome(sent: number | undefined): void {
    this.#hasWelcomed = true
    this.#accountedMessages ??= sent
  }

  recordReceived(messages: number): void {
    if (this.#accountedMessages !== undefined) this.#accountedMessages += messages
  }

  /**
   * Given the total number of messages that the other server has sent, returns how many are newly known to be missed.
   */
  takeMissedCount(sent: number): number {
    if (this.#accountedMessages === undefined || sent <= this.#accountedMessages) return 0
    const missed = sent - this.#accountedMessages
    this.#accountedMessages = sent
    return missed
  }
}
