import { randomBytes } from 'node:crypto'
import type { NatsConnection, RequestError } from '@nats-io/transport-node'
import { createDebug } from '../../common/debug.js'
import { errorCodeOf } from '../../common/thrown.js'
import { ServerCode } from './codes.js'
import { type StreamClient, emptyBytes, type StoredMessage, requestTimeoutMs } from './messages.js'
import { encodeName } from './streams.js'

const log = createDebug('telepathine:queue')

/**
 * Longest delay before a change is published. If a process is killed before that, its newest jobs are delivered again
 * after `ackWaitMs`.
 */
const maxPublishDelayMs = 50
/** The delay grows by a millisecond for this many held deliveries, as larger leases take longer to publish. */
const deliveriesPerDelayMs = 8
/** Interval at which the thread of a suspect process is asked again. */
const recheckIntervalMs = 3_000
/** Deliveries in one piece of a lease. Each takes some hundred bytes, and a server accepts a megabyte by default. */
const deliveriesPerChunk = 1_000

/**
 * Publishes which deliveries this process holds, so that other processes can return them to the queue when this one is
 * gone.
 *
 * When membership reports a peer as dead, the others send a request to the peer's engine thread. The server knows at
 * once if there is no subscriber. One of the others then returns the deliveries, and a conditional write ensures that
 * it is only one. So a blocked peer keeps its jobs, and those of a killed peer need not wait for `ackWaitMs`.
 */
export class Leases {
  readonly #nc: NatsConnection
  readonly #messages: StreamClient
  /** The id of this process. */
  readonly #incarnation = randomBytes(9).toString('base64url')
  readonly #lease = new ChunkedLease()
  /** Subjects of leases whose processes may be gone, with the timer of the next request. */
  readonly #suspects = new Map<string, NodeJS.Timeout | undefined>()
  #peer = ''
  #publishTimer: NodeJS.Timeout | undefined
  /** When the next change is published. */
  #nextPublishAt = Infinity
  #isClosed = false

  constructor(nc: NatsConnection, messages: StreamClient) {
    this.#nc = nc
    this.#messages = messages
    const subject = messages.subject('life', this.#incarnation)
    nc.subscribe(subject, { callback: (_, { reply }) => messages.send(reply ?? '', '') })
  }

  /** Publishes in the name of this peer from now on, and checks all leases for processes that are gone. */
  async join(peer: string): Promise<void> {
    if (this.#peer === peer) return
    this.#peer = peer
    this.#publish()
    await this.#checkLeases(this.#messages.subject('lease', '>'))
  }

  /** Adds a delivery. @param held how many deliveries this process holds now */
  add(id: number, reply: string, held: number): void {
    this.#lease.add(id, reply)
    this.#schedulePublish(Math.min(held / deliveriesPerDelayMs, maxPublishDelayMs))
  }

  delete(id: number): void {
    this.#lease.delete(id)
    this.#schedulePublish()
  }

  /** Publishes everything again, as the server may have forgotten it. */
  republish(): void {
    this.#lease.republish()
    this.#schedulePublish()
  }

  /** Membership reports a peer as dead. */
  onPeerLost(peer: string): void {
    const subjects = this.#messages.subject('lease', encodeName(peer), '>')
    this.#checkLeases(subjects).catch((error: unknown) => log('%s: %O', peer, error))
  }

  /** Publishes the last changes. */
  close(): void {
    this.#isClosed = true
    clearTimeout(this.#publishTimer)
    for (const timer of this.#suspects.values()) clearTimeout(timer)
    if (this.#peer !== '') this.#publish()
  }

  #schedulePublish(withinMs = maxPublishDelayMs): void {
    if (this.#peer === '' || this.#isClosed) return
    const dueAt = performance.now() + withinMs
    if (dueAt >= this.#nextPublishAt) return
    clearTimeout(this.#publishTimer)
    this.#nextPublishAt = dueAt
    this.#publishTimer = setTimeout(() => this.#publish(), withinMs)
  }

  #publish(): void {
    this.#nextPublishAt = Infinity
    const subject = this.#messages.subject('lease', encodeName(this.#peer), this.#incarnation)
    for (const [chunk, text] of this.#lease.changes()) this.#messages.send(`${subject}.${chunk}`, text)
  }

  /** Checks whether the processes are alive whose leases match these subjects. */
  async #checkLeases(subjects: string): Promise<void> {
    for (const subject of await this.#messages.subjects('leases', subjects)) {
      const incarnation = subject.split('.').at(-2) as string
      if (incarnation === this.#incarnation || this.#suspects.has(subject)) continue
      this.#suspects.set(subject, undefined)
      void this.#checkLease(subject, incarnation)
    }
  }

  /** Asks a process until it is gone or holds nothing. */
  async #checkLease(subject: string, incarnation: string): Promise<void> {
    try {
      const lease = await this.#messages.lastOnSubject('leases', subject)
      if (lease === undefined || lease.data.length === 0) return void this.#suspects.delete(subject)
      if (await this.#isGone(incarnation)) {
        this.#suspects.delete(subject)
        return await this.#reclaim(subject, lease)
      }
    } catch (error) {
      log('%s: %O', incarnation, error)
    }
    if (this.#isClosed) return
    this.#suspects.set(
      subject,
      setTimeout(() => void this.#checkLease(subject, incarnation), recheckIntervalMs),
    )
  }

  async #isGone(incarnation: string): Promise<boolean> {
    try {
      await this.#nc.request(this.#messages.subject('life', incarnation), undefined, { timeout: requestTimeoutMs })
      return false
    } catch (error) {
      return (error as Partial<RequestError> | undefined)?.isNoResponders?.() === true
    }
  }

  /** Returns the jobs of a dead process to the queue, unless another process does. */
  async #reclaim(subject: string, { seq, data }: StoredMessage): Promise<void> {
    try {
      // only one process can replace the message with this sequence number
      await this.#messages.store(subject, emptyBytes, {}, seq)
    } catch (error) {
      if (errorCodeOf(error) === ServerCode.wrongSequence) return
      throw error
    }
    for (const reply of new TextDecoder().decode(data).split('\n')) {
      if (reply.startsWith('$JS.ACK.')) this.#messages.send(reply, '-NAK')
    }
  }
}

interface LeaseChunk {
  /** Subjects for acknowledgements, by the id of the delivery. */
  readonly replies: Map<number, string>
  isChanged: boolean
}

/**
 * The deliveries that a process holds, in pieces that each fit into a message. Only changed pieces are published again.
 * Bounded by the concurrency of its consumers.
 */
export class ChunkedLease {
  readonly #chunks: LeaseChunk[] = []
  readonly #chunkById = new Map<number, LeaseChunk>()

  add(id: number, reply: string): void {
    let chunk = this.#chunks.find(({ replies }) => replies.size < deliveriesPerChunk)
    if (chunk === undefined) this.#chunks.push((chunk = { replies: new Map(), isChanged: true }))
    chunk.replies.set(id, reply)
    chunk.isChanged = true
    this.#chunkById.set(id, chunk)
  }

  delete(id: number): void {
    const chunk = this.#chunkById.get(id)
    if (chunk === undefined) return
    this.#chunkById.delete(id)
    chunk.replies.delete(id)
    chunk.isChanged = true
  }

  /** Marks all pieces as changed. */
  republish(): void {
    for (const chunk of this.#chunks) chunk.isChanged = true
  }

  /** The pieces that have changed since the last call, with one reply subject per line. */
  *changes(): Generator<[at: number, text: string]> {
    for (const [at, chunk] of this.#chunks.entries()) {
      if (!chunk.isChanged) continue
      chunk.isChanged = false
      yield [at, [...chunk.replies.values()].join('\n')]
    }
  }
}
