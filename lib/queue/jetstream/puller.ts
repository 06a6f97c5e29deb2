import { randomBytes } from 'node:crypto'
import type { Msg, NatsConnection, Subscription } from '@nats-io/transport-node'
import { retry } from '../../common/async/retry.js'
import { refSystemTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'

const log = createDebug('telepathine:queue')

/**
 * The grace period for the server to report that a pull request has expired, as a fraction of the request's duration.
 */
const expiryGraceFraction = 0.15
/** How long to wait for an inbox subscription to drain. Messages that arrive later are lost. */
const drainTimeoutMs = 1_000
/**
 * The server sends `heartbeatsPerRequest` heartbeats during a pull request. The request is resent after
 * `maxMissedHeartbeats` intervals without one.
 */
const heartbeatsPerRequest = 8
const maxMissedHeartbeats = 2.5
/** Delay before retrying a rejected request. */
const retryDelayMs = 100
/**
 * The header in which the server reports how many of the requested messages it hadn't sent when a pull request expired.
 */
const pendingMessagesHeader = 'Nats-Pending-Messages'

/** A subscription that receives the messages for one or more pull requests. */
interface PullInbox {
  readonly subject: string
  readonly subscription: Subscription
  readonly createdAt: number
  /** How many requested messages may still arrive. */
  outstanding: number
  /** The timer that closes the inbox once enough time has passed for its last pull request to expire. */
  readonly expiryTimer: NodeJS.Timeout
}

export interface PullerDeps {
  readonly nc: NatsConnection
  /** The subject to which pull requests are sent. */
  readonly subject: string
  readonly receive: (message: Msg) => void
  /** Creates the consumer if it is missing. */
  readonly restore: () => Promise<unknown>
  /** Maximum number of messages that can be requested now, regardless of free slots. */
  readonly getLimit?: () => number
}

/**
 * Pulls messages from a JetStream consumer, up to the number of free slots.
 *
 * The client's own consumer APIs aren't suitable. `consume()` refills a fixed-size buffer as messages are read, so jobs
 * would wait in this process while other workers are idle. Here, a slot is free only once its job is settled, and a
 * pause or rate limit can change the capacity at any time. `fetch()` and `next()` request an exact number, but an open
 * request can't grow, so each freed slot would need its own subscription.
 *
 * The server serves open requests round-robin, and a message doesn't identify its request. Requests are therefore not
 * tracked individually. Instead, each inbox counts the messages that may still arrive. When a request ends early, the
 * server reports how many of its messages weren't sent. If the report lacks that number, the count is unknown, and the
 * inbox is replaced. An inbox expires with its last request, so a lost report doesn't block slots for long.
 *
 * The server silently drops open requests when another node takes over the consumer. It therefore sends heartbeats
 * while a request is open, and the request is resent if they stop.
 */
export class Puller {
  readonly #deps: PullerDeps
  readonly #requestExpiryMs: number
  /** The open inboxes. New requests use the last one. */
  #inboxes: readonly PullInbox[] = []
  /** Free slots, including those for which messages have been requested. */
  #freeSlots: number
  readonly #heartbeatTimer: NodeJS.Timeout
  #isRequestScheduled = false
  #isRenewing = false
  #pendingCancellations = 0
  #isStopped = false

  /** @param pullMs how long the server keeps a request open, in ms */
  constructor(deps: PullerDeps, slots: number, pullMs = 20_000) {
    this.#deps = deps
    this.#freeSlots = slots
    this.#requestExpiryMs = pullMs
    this.#heartbeatTimer = setTimeout(
      () => this.#onHeartbeatTimeout(),
      (pullMs / heartbeatsPerRequest) * maxMissedHeartbeats,
    )
    this.#sendPullRequest()
  }

  releaseSlot(): void {
    this.#freeSlots++
    this.#schedulePullRequest()
  }

  /** Requests more messages if possible. Call it when the result of `getLimit` may have increased. */
  refill(): void {
    this.#schedulePullRequest()
  }

  /**
   * Cancels the open pull requests, awaits the `between` callback, and then sends new requests. Call this method when
   * the result of `getLimit` has decreased.
   */
  async cancelRequests(between: () => Promise<void>): Promise<void> {
    this.#pendingCancellations++
    await this.#closeInboxes(this.#inboxes)
    await between()
    this.#pendingCancellations--
    this.#schedulePullRequest()
  }

  /**
   * Replaces all open pull requests and recreates the JetStream consumer if needed, because the server may have lost
   * either.
   */
  async renew(): Promise<void> {
    if (this.#isRenewing || this.#isStopped) return
    this.#isRenewing = true
    await this.#restoreConsumer()
    // Request again only after the old inboxes have drained, because messages that arrive until then still use slots.
    await this.#closeInboxes(this.#inboxes)
    this.#isRenewing = false
    this.#schedulePullRequest()
  }

  /** Cancels all requests. Messages that the server has already sent are still received. */
  async stop(): Promise<void> {
    this.#isStopped = true
    clearTimeout(this.#heartbeatTimer)
    await this.#closeInboxes(this.#inboxes)
  }

  /** Schedules a single request for all slots that are freed in this event loop iteration. */
  #schedulePullRequest(): void {
    if (this.#isRequestScheduled) return
    this.#isRequestScheduled = true
    setImmediate(() => {
      this.#isRequestScheduled = false
      this.#sendPullRequest()
    })
  }

  #sendPullRequest(): void {
    const room = Math.min(this.#freeSlots, this.#deps.getLimit?.() ?? Infinity)
    const batch = this.#inboxes.reduce((free, { outstanding }) => free - outstanding, room)
    if (batch <= 0 || this.#isRenewing || this.#pendingCancellations > 0 || this.#isStopped || this.#deps.nc.isClosed())
      return
    const inbox = this.#getInbox()
    inbox.outstanding += batch
    inbox.expiryTimer.refresh()
    this.#heartbeatTimer.refresh()
    const [expires, heartbeat] = [
      msToNanos(this.#requestExpiryMs),
      msToNanos(this.#requestExpiryMs / heartbeatsPerRequest),
    ]
    const request = JSON.stringify({ batch, expires, idle_heartbeat: heartbeat })
    this.#deps.nc.publish(this.#deps.subject, request, { reply: inbox.subject })
  }

  /** Returns the inbox for a new request, creating one if the latest is too old. */
  #getInbox(): PullInbox {
    const last = this.#inboxes.at(-1)
    const now = performance.now()
    if (last !== undefined && now - last.createdAt < this.#requestExpiryMs) return last
    const subject = `_INBOX.${randomBytes(12).toString('hex')}`
    const inbox: PullInbox = {
      subject,
      subscription: this.#deps.nc.subscribe(subject, { callback: (_, message) => this.#handleMessage(inbox, message) }),
      createdAt: now,
      outstanding: 0,
      expiryTimer: setTimeout(
        () => void this.#onInboxExpired(inbox),
        this.#requestExpiryMs * (1 + expiryGraceFraction),
      ),
    }
    this.#inboxes = [...this.#inboxes, inbox]
    return inbox
  }

  #handleMessage(inbox: PullInbox, message: Msg): void {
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
      this.#schedulePullRequest()
    } else if (code >= 400) {
      setTimeout(() => void this.renew(), retryDelayMs)
    }
  }

  /**
   * Called once enough time has passed for all of an inbox's pull requests to expire. If the server hasn't reported
   * their expiry, it may have lost the consumer.
   */
  async #onInboxExpired(inbox: PullInbox): Promise<void> {
    if (inbox.outstanding > 0) await this.renew()
    else await this.#closeInboxes([inbox])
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

  /** Unsubscribes the inboxes, after receiving the messages that the server has already sent. */
  async #closeInboxes(inboxes: readonly PullInbox[]): Promise<void> {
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

/** Converts milliseconds to nanoseconds, the unit that the server uses. */
export function msToNanos(ms: number): number {
  return Math.round(ms) * 1_000_000
}
