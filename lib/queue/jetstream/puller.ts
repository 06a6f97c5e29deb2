import { randomBytes } from 'node:crypto'
import type { Msg, NatsConnection, Subscription } from '@nats-io/transport-node'
import { retry } from '../../common/async/retry.js'
import { refSystemTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'

const log = createDebug('telepathine:queue')

/** How late the server may report the end of a request, as a fraction of the request's duration. */
const expiryMargin = 0.15
/** How long an inbox waits for the server to confirm that it is closed. Later messages to it are lost. */
const drainTimeoutMs = 1_000
/** Heartbeats of the server during one request, and how many may be missing before the request is repeated. */
const heartbeatsPerRequest = 8
const maxMissedHeartbeats = 2.5
/** Delay before retrying a rejected request. */
const retryDelayMs = 100
/** In the report of an ended request: how many of its messages were not sent. */
const pendingMessagesHeader = 'Nats-Pending-Messages'

/** The subject where the messages of some pull requests arrive. */
interface PullInbox {
  readonly subject: string
  readonly subscription: Subscription
  readonly createdAt: number
  /** How many requested messages may still arrive. */
  outstanding: number
  /** Closes the inbox when the last of its requests must have ended. */
  readonly expiryTimer: NodeJS.Timeout
}

export interface PullerDeps {
  readonly nc: NatsConnection
  /** Where the consumer accepts requests. */
  readonly subject: string
  readonly receive: (message: Msg) => void
  /** Creates the consumer if it is missing. */
  readonly restore: () => Promise<unknown>
  /** Maximum number of messages that may be requested now, regardless of free slots. */
  readonly getLimit?: () => number
}

/**
 * Pulls messages from a JetStream consumer, as many as there are free slots.
 *
 * The client's own consumers do not fit. `consume()` refills a buffer of a fixed size as messages are read, so jobs
 * would wait in this process while other workers are idle. Here a slot is free only once its job is settled, and a
 * pause or a rate limit changes the room at any time. `fetch()` and `next()` ask for an exact number, but an open
 * request cannot grow: each freed slot would need a subscription of its own.
 *
 * The server serves open requests in turn, and a message does not say which request it answers. So requests are not
 * distinguished: an inbox counts the messages that may still arrive. When a request ends early, the server reports how
 * many of its messages are left. If the report lacks that number, the count is unknown, and a new inbox replaces the
 * old one. An inbox ends with the last of its requests, so a lost report does not block slots for long.
 *
 * The server silently loses open requests when another node takes over the consumer. Therefore it sends heartbeats
 * while a request is open, and the request is repeated when they are missing.
 */
export class Puller {
  readonly #deps: PullerDeps
  readonly #pullMs: number
  /** New requests use the last one. */
  #inboxes: readonly PullInbox[] = []
  /** Free slots, including those for which messages have been requested. */
  #freeSlots: number
  readonly #heartbeatTimer: NodeJS.Timeout
  #isRequestDue = false
  #isRenewing = false
  #pendingCancellations = 0
  #isStopped = false

  /** @param pullMs how long the server keeps a request open, milliseconds */
  constructor(deps: PullerDeps, slots: number, pullMs = 20_000) {
    this.#deps = deps
    this.#freeSlots = slots
    this.#pullMs = pullMs
    this.#heartbeatTimer = setTimeout(
      () => this.#onHeartbeatTimeout(),
      (pullMs / heartbeatsPerRequest) * maxMissedHeartbeats,
    )
    this.#request()
  }

  /** Frees a slot. */
  release(): void {
    this.#freeSlots++
    this.#requestSoon()
  }

  /** Called when `room` may have increased. */
  refill(): void {
    this.#requestSoon()
  }

  /** Called when `room` has decreased. Cancels the open requests, and sends new ones after `between`. */
  async cancelRequests(between: () => Promise<void>): Promise<void> {
    this.#pendingCancellations++
    await this.#close(this.#inboxes)
    await between()
    this.#pendingCancellations--
    this.#requestSoon()
  }

  /** Replaces all open requests, as the server may have lost them or the consumer. */
  async renew(): Promise<void> {
    if (this.#isRenewing || this.#isStopped) return
    this.#isRenewing = true
    await this.#restoreConsumer()
    // messages that arrive until then still take slots
    await this.#close(this.#inboxes)
    this.#isRenewing = false
    this.#requestSoon()
  }

  /** Ends all requests. Messages that the server has sent already are still received. */
  async stop(): Promise<void> {
    this.#isStopped = true
    clearTimeout(this.#heartbeatTimer)
    await this.#close(this.#inboxes)
  }

  /** One request for all slots that are freed in this turn of the event loop. */
  #requestSoon(): void {
    if (this.#isRequestDue) return
    this.#isRequestDue = true
    setImmediate(() => {
      this.#isRequestDue = false
      this.#request()
    })
  }

  #request(): void {
    const room = Math.min(this.#freeSlots, this.#deps.getLimit?.() ?? Infinity)
    const batch = this.#inboxes.reduce((free, { outstanding }) => free - outstanding, room)
    if (batch <= 0 || this.#isRenewing || this.#pendingCancellations > 0 || this.#isStopped || this.#deps.nc.isClosed())
      return
    const inbox = this.#getInbox()
    inbox.outstanding += batch
    inbox.expiryTimer.refresh()
    this.#heartbeatTimer.refresh()
    const [expires, heartbeat] = [msToNanos(this.#pullMs), msToNanos(this.#pullMs / heartbeatsPerRequest)]
    const request = JSON.stringify({ batch, expires, idle_heartbeat: heartbeat })
    this.#deps.nc.publish(this.#deps.subject, request, { reply: inbox.subject })
  }

  /** The inbox for a new request. */
  #getInbox(): PullInbox {
    const last = this.#inboxes.at(-1)
    const now = performance.now()
    if (last !== undefined && now - last.createdAt < this.#pullMs) return last
    const subject = `_INBOX.${randomBytes(12).toString('hex')}`
    const inbox: PullInbox = {
      subject,
      subscription: this.#deps.nc.subscribe(subject, { callback: (_, message) => this.#receive(inbox, message) }),
      createdAt: now,
      outstanding: 0,
      expiryTimer: setTimeout(() => void this.#onInboxExpired(inbox), this.#pullMs * (1 + expiryMargin)),
    }
    this.#inboxes = [...this.#inboxes, inbox]
    return inbox
  }

  #receive(inbox: PullInbox, message: Msg): void {
    this.#heartbeatTimer.refresh()
    const { headers, data } = message
    const code = headers?.code ?? 0
    if (code === 0 || data.length > 0) {
      if (inbox.outstanding > 0) inbox.outstanding--
      this.#freeSlots--
      this.#deps.receive(message)
      return
    }
    const left = headers?.get(pendingMessagesHeader)
    if (left) {
      inbox.outstanding -= Number(left)
      this.#requestSoon()
    } else if (code >= 400) {
      setTimeout(() => void this.renew(), retryDelayMs)
    }
  }

  /** All requests of an inbox must have ended. If the server did not report that, it may have lost the consumer. */
  async #onInboxExpired(inbox: PullInbox): Promise<void> {
    if (inbox.outstanding > 0) await this.renew()
    else await this.#close([inbox])
  }

  #onHeartbeatTimeout(): void {
    if (this.#inboxes.some(({ outstanding }) => outstanding > 0)) void this.renew()
  }

  async #restoreConsumer(): Promise<void> {
    await retry(async () => this.#isStopped || this.#deps.restore(), {
      timers: refSystemTimers,
      delayMs: retryDelayMs,
      onError: (error) => log('%s: %O', this.#deps.subject, error),
    })
  }

  /** Unsubscribes, and receives what the server has sent until then. */
  async #close(inboxes: readonly PullInbox[]): Promise<void> {
    await Promise.all(
      inboxes.map(async ({ subscription, expiryTimer }) => {
        clearTimeout(expiryTimer)
        if (this.#deps.nc.isClosed()) return
        await settledWithin(refSystemTimers, drainTimeoutMs, [subscription.drain()])
        subscription.unsubscribe()
      }),
    )
    this.#inboxes = this.#inboxes.filter((inbox) => !inboxes.includes(inbox))
  }
}

/** Converts milliseconds to nanoseconds, the unit of the server. */
export function msToNanos(ms: number): number {
  return Math.round(ms) * 1_000_000
}
