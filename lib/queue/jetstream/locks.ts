import { randomBytes } from 'node:crypto'
import type { NatsConnection } from '@nats-io/transport-node'
import { refSystemTimers } from '../../common/async/timers.js'
import { deferred, sleep, raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { EngineLock, LockRequest } from '../engine.js'
import { type StreamClient, emptyBytes } from './messages.js'
import { encodeName, type QueueStreams } from './streams.js'

const log = createDebug('telepathine:queue')

const version = 1
/** Another process can acquire a lock if its holder hasn't renewed it for this long. */
const leaseMs = 10_000
/**
 * How long a process keeps a lock that it can't renew. This is shorter than `leaseMs`, so that the function running
 * under the lock has time to finish before another process acquires the lock.
 */
const holderTimeoutMs = 8_000
const renewIntervalMs = 2_500
/** Delay before retrying a request that got no response. */
const retryDelayMs = 250
/** Maximum polling interval for a waiting request, in case it misses a change notification. */
const pollIntervalMs = 5_000
/** How long to cache a reading of the server's clock. */
const serverTimeCacheMs = 1_000
/**
 * Timeout for pinging the process that holds a lock. The ping is sent once the lock's lease has expired according to
 * the server's clock.
 */
const holderPingTimeoutMs = 1_000

/** The state of a lock, as stored in the last message on its subject. */
interface LockRecord {
  readonly version: number
  readonly token: number
  /** Identifies the request that holds the lock. Empty if the lock is free. */
  readonly holder: string
  readonly leaseMs: number
}

interface LockSnapshot {
  /** Sequence number of the message that contains the record, or 0 if there is none. */
  readonly seq: number
  /** Sequence number of the lock's last message, even if that message lost a compare-and-set race and is ignored. */
  readonly last: number
  readonly record: LockRecord | undefined
  /** When this process first saw the record, on its monotonic clock. */
  readonly seenAt: number
  /**
   * When the record was stored, converted from server time to the monotonic clock. The conversion may be slightly late,
   * but is never early.
   */
  readonly storedAt: number
}

/**
 * Stores each lock as the last message on a NATS subject. Writes use compare-and-set (see `StreamClient.storeAfter`),
 * so when several processes compete for a lock, only one wins.
 *
 * The process that holds a lock renews it every `renewIntervalMs` by writing a new message. Another process can take
 * over once that message is `leaseMs` old. It measures the age either by the server's clock or from when it first saw
 * the message. The holder measures from when it sent the message, which is earlier, so it gives up before a takeover
 * unless it is stalled. Times from different clocks are never compared.
 *
 * The server's clock can jump, so a lock isn't treated as expired on that clock alone if the holder still responds to
 * pings.
 */
export class StreamLocks {
  readonly #nc: NatsConnection
  readonly #streamClient: StreamClient
  readonly #streams: QueueStreams
  /**
   * For each lock name, a promise that resolves when all of this process's earlier requests for it have finished. This
   * ensures that only one request per lock at a time contacts the server.
   */
  readonly #requestQueues = new Map<string, Promise<unknown>>()
  /** The offset of the server's clock from this process's monotonic clock, and when it was measured. */
  #serverTime = { offsetMs: 0, readAt: -Infinity }

  constructor(nc: NatsConnection, messages: StreamClient, streams: QueueStreams) {
    this.#nc = nc
    this.#streamClient = messages
    this.#streams = streams
  }

  async lock(request: LockRequest): Promise<EngineLock | undefined> {
    const { name, signal } = request
    const before = this.#requestQueues.get(name)
    const { promise: left, resolve: leave } = deferred()
    const line = Promise.all([before, left]).then(() => {
      if (this.#requestQueues.get(name) === line) this.#requestQueues.delete(name)
    })
    this.#requestQueues.set(name, line)
    let lock: HeldLock | undefined
    try {
      if (before !== undefined && !(await resolvesBeforeAbort(before, signal))) return undefined
      lock = await this.#acquire(request)
    } finally {
      if (lock === undefined) leave()
    }
    const held = lock
    return held && { token: held.token, release: () => held.release().finally(leave) }
  }

  async #acquire({ name, signal, lost }: LockRequest): Promise<HeldLock | undefined> {
    await this.#streams.ensureOptionalStream('locks')
    const subject = this.#streamClient.subject('lock', encodeName(name))
    const holder = randomBytes(12).toString('base64url')
    // Set if the lock changes while it is being read, so that it is read again without waiting.
    let hasChanged = false
    let wake = (): void => undefined
    const callback = (): void => {
      hasChanged = true
      wake()
    }
    signal.addEventListener('abort', callback)
    let changes: { unsubscribe(): void } | undefined
    try {
      let seen = await this.#readLock(subject)
      for (;;) {
        let waitMs = msUntilFree(seen, holder, seen.storedAt)
        if (waitMs <= 0 && msUntilFree(seen, holder, seen.seenAt) > 0 && (await this.#isHolderAlive(seen))) {
          seen = { ...seen, storedAt: seen.seenAt }
          waitMs = msUntilFree(seen, holder, seen.seenAt)
        }
        if (waitMs <= 0) {
          const lock = await HeldLock.tryAcquire(this.#streamClient, { nc: this.#nc, subject, holder, lost }, seen)
          if (lock !== undefined) return lock
        } else if (signal.aborted) {
          return undefined
        } else if (changes === undefined) {
          // The lock may have changed just before subscribing, so check it again before waiting.
          changes = this.#nc.subscribe(this.#streamClient.subject('locked', encodeName(name)), { callback })
        } else if (!hasChanged) {
          const change = deferred()
          wake = change.resolve
          await raceTimeout(refSystemTimers, Math.min(waitMs, pollIntervalMs), change.promise)
        }
        hasChanged = false
        seen = await this.#readLock(subject, seen)
      }
    } finally {
      signal.removeEventListener('abort', callback)
      changes?.unsubscribe()
    }
  }

  async #readLock(subject: string, before?: LockSnapshot): Promise<LockSnapshot> {
    const { seq, last, data, timestamp = '' } = await this.#streamClient.current('locks', subject)
    if (before?.seq === seq) return { ...before, last }
    const record = data && decodeRecord(data)
    const seenAt = performance.now()
    const storedAt = record?.holder ? Date.parse(timestamp) + 1 - (await this.#serverOffsetMs()) : NaN
    return { seq, last, record, seenAt, storedAt: storedAt < seenAt ? storedAt : seenAt }
  }

  /**
   * Resolves to the offset of the server's clock, or NaN if it can't be measured. This stores a message, because NATS
   * 2.9 reveals its time only in message timestamps.
   */
  async #serverOffsetMs(): Promise<number> {
    if (performance.now() - this.#serverTime.readAt < serverTimeCacheMs) return this.#serverTime.offsetMs
    // No encoded lock name contains `=`, so this subject can't collide with a lock.
    const subject = this.#streamClient.subject('lock', '=time')
    try {
      await this.#streamClient.store(subject, emptyBytes, {})
      const { timestamp = '' } = (await this.#streamClient.lastOnSubject('locks', subject)) ?? {}
      const readAt = performance.now()
      this.#serverTime = { offsetMs: Date.parse(timestamp) - readAt, readAt }
      return this.#serverTime.offsetMs
    } catch (error) {
      log('%s: %O', subject, error)
      return NaN
    }
  }

  /**
   * Pings the process that holds a lock. Resolves to true if it responds, which means that it still believes it has the
   * lock. False doesn't prove that the process is gone, because the ping may have timed out.
   */
  #isHolderAlive({ record }: LockSnapshot): Promise<boolean> {
    const subject = this.#streamClient.subject('holder', record?.holder ?? '')
    return this.#nc.request(subject, '', { timeout: holderPingTimeoutMs }).then(
      () => true,
      () => false,
    )
  }
}

/**
 * Returns the time in ms until a lock's current lease expires, unless it is renewed. Returns 0 if the lock is free.
 *
 * @param since when the lease started
 */
function msUntilFree({ record }: LockSnapshot, holder: string, since: number): number {
  // Treat the lock as available if this request already holds it. An earlier attempt may have acquired it after
  // appearing to fail.
  if (record === undefined || record.holder === '' || record.holder === holder) return 0
  return since + record.leaseMs - performance.now()
}

interface LockDeps extends Pick<LockRequest, 'lost'> {
  readonly nc: NatsConnection
  readonly subject: string
  readonly holder: string
}

/** A lock that this process holds, and renews until it is released or lost. */
class HeldLock implements EngineLock {
  readonly token: number
  readonly #streamClient: StreamClient
  readonly #deps: LockDeps
  readonly #pingSubscription: { unsubscribe(): void }
  #lastMessageSeq: number
  /** The timer that reports the lock as lost unless it is renewed in time. */
  #expiryTimer: NodeJS.Timeout
  #renewalTimer: NodeJS.Timeout
  /** The in-flight renewal. */
  #pendingRenewal: Promise<void> = Promise.resolve()
  #isEnded = false

  /**
   * Tries to acquire a lock. Resolves to undefined if another process was faster, or if the server didn't respond in
   * time.
   */
  static async tryAcquire(messages: StreamClient, deps: LockDeps, seen: LockSnapshot): Promise<HeldLock | undefined> {
    const token = Math.max(Date.now(), (seen.record?.token ?? 0) + 1)
    const sentAt = performance.now()
    let seq: number | undefined
    try {
      seq = await messages.storeAfter('locks', deps.subject, encodeRecord(token, deps.holder), seen.last)
    } catch (error) {
      log('%s: %O', deps.subject, error)
      // The message may have been stored even though the response was lost.
      const { data, last } = await messages.current('locks', deps.subject)
      if (data !== undefined && decodeRecord(data).holder === deps.holder) seq = last
      else await sleep(refSystemTimers, retryDelayMs)
    }
    if (seq === undefined) return undefined
    const lock = new HeldLock(messages, deps, token, seq, sentAt)
    if (!lock.#hasTimedOut(sentAt)) return lock
    await lock.release()
    return undefined
  }

  private constructor(messages: StreamClient, deps: LockDeps, token: number, seq: number, sentAt: number) {
    this.token = token
    this.#streamClient = messages
    this.#deps = deps
    this.#lastMessageSeq = seq
    this.#pingSubscription = deps.nc.subscribe(messages.subject('holder', deps.holder), {
      callback: (error, ping) => {
        if (error === null && ping.reply) messages.send(ping.reply, '')
      },
    })
    this.#expiryTimer = this.#scheduleExpiry(sentAt)
    this.#renewalTimer = this.#scheduleRenewal(renewIntervalMs)
  }

  async release(): Promise<void> {
    this.#stopRenewing()
    await this.#pendingRenewal
    try {
      do {
        const seq = await this.#streamClient.storeAfter(
          'locks',
          this.#deps.subject,
          encodeRecord(this.token, ''),
          this.#lastMessageSeq,
        )
        if (seq !== undefined) return
      } while (await this.#isStillHeld())
    } catch (error) {
      // The lock is freed anyway when its lease expires.
      log('%s: %O', this.#deps.subject, error)
    }
  }

  #hasTimedOut(sentAt: number): boolean {
    return performance.now() >= sentAt + holderTimeoutMs
  }

  /**
   * Starts the timer that reports the lock as lost unless it is renewed in time.
   *
   * @param sentAt when the last successful acquisition or renewal was sent
   */
  #scheduleExpiry(sentAt: number): NodeJS.Timeout {
    return setTimeout(
      () => this.#reportLost('JetStream did not respond in time'),
      sentAt + holderTimeoutMs - performance.now(),
    )
  }

  #scheduleRenewal(ms: number): NodeJS.Timeout {
    return setTimeout(() => (this.#pendingRenewal = this.#renew()), ms)
  }

  async #renew(): Promise<void> {
    const { subject, holder } = this.#deps
    const sentAt = performance.now()
    let nextMs = renewIntervalMs
    try {
      const seq = await this.#streamClient.storeAfter(
        'locks',
        subject,
        encodeRecord(this.token, holder),
        this.#lastMessageSeq,
      )
      if (seq !== undefined) {
        this.#lastMessageSeq = seq
        clearTimeout(this.#expiryTimer)
        if (!this.#isEnded) this.#expiryTimer = this.#scheduleExpiry(sentAt)
      } else if (await this.#isStillHeld()) {
        nextMs = 0
      } else {
        return this.#reportLost('another process holds the lock')
      }
    } catch (error) {
      log('%s: %O', subject, error)
      nextMs = retryDelayMs
    }
    if (!this.#isEnded) this.#renewalTimer = this.#scheduleRenewal(nextMs)
  }

  /**
   * Rereads the lock after a failed write, and resolves to whether this request still holds it. That is possible
   * because the write might have lost a race that didn't change the holder, or might have succeeded with only its
   * response lost.
   */
  async #isStillHeld(): Promise<boolean> {
    const { data, last } = await this.#streamClient.current('locks', this.#deps.subject)
    if (data === undefined || decodeRecord(data).holder !== this.#deps.holder) return false
    this.#lastMessageSeq = last
    return true
  }

  #reportLost(why: string): void {
    if (this.#isEnded) return
    this.#stopRenewing()
    this.#deps.lost(why)
  }

  #stopRenewing(): void {
    this.#isEnded = true
    this.#pingSubscription.unsubscribe()
    clearTimeout(this.#expiryTimer)
    clearTimeout(this.#renewalTimer)
  }
}

function encodeRecord(token: number, holder: string): Uint8Array {
  const record: LockRecord = { version, token, holder, leaseMs }
  return Buffer.from(JSON.stringify(record))
}

/**
 * Parses the stored state of a lock.
 *
 * @throws TelepathineError `ERR_QUEUE` if a later release wrote the record
 */
function decodeRecord(bytes: Uint8Array): LockRecord {
  const record = JSON.parse(new TextDecoder().decode(bytes)) as LockRecord
  if (record.version === version) return record
  throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine holds the lock')
}

/** Resolves to true when the promise resolves, or to false if the signal aborts first. */
async function resolvesBeforeAbort(promise: Promise<unknown>, signal: AbortSignal): Promise<boolean> {
  const ended = promise.then(() => true)
  return (await raceTimeout(refSystemTimers, Infinity, ended, signal)) ?? false
}
