import { randomBytes } from 'node:crypto'
import type { NatsConnection } from '@nats-io/transport-node'
import { createDebug } from '../../common/debug.js'
import { errorCodeOf } from '../../common/thrown.js'
import { isNoResponders, ServerCode } from './codes.js'
import { type StreamClient, emptyBytes, type StoredMessage, requestTimeoutMs } from './messages.js'
import { encodeName } from './streams.js'

const log = createDebug('telepathine:queue')

/**
 * Maximum delay before a change to this process's lease (the list of jobs that it holds) is published. If the process
 * is killed before then, its newest jobs are redelivered only after `ackWaitMs`.
 */
const maxPublishDelayMs = 50
/**
 * Scales the delay before publishing a lease with its size, because larger leases take longer to publish. The delay
 * grows by 1 ms for every this many held jobs, up to `maxPublishDelayMs`.
 */
const deliveriesPerDelayMs = 8
/** How often to ping the engine thread of a process that is suspected of being dead. */
const recheckIntervalMs = 3_000
/**
 * Maximum number of held jobs listed in one lease message. Each takes a few hundred bytes, and the server's default
 * message limit is 1 MB.
 */
const deliveriesPerChunk = 1_000

/**
 * Publishes which deliveries this process holds, so that other processes can requeue them if it dies.
 *
 * When cluster membership reports a peer as dead, the others send a request to that peer's engine thread. The server
 * reports immediately if there is no subscriber. One of the other processes then requeues the deliveries, and a
 * conditional write ensures that only one does. As a result, a blocked peer keeps its jobs, and a killed peer's jobs
 * don't have to wait for `ackWaitMs`.
 */
export class Leases {
  readonly #nc: NatsConnection
  readonly #streamClient: StreamClient
  /** A random ID for this run of the process. */
  readonly #processId = randomBytes(9).toString('base64url')
  readonly #lease = new ChunkedLease()
  /** The NATS subjects of leases whose processes may be gone, each with the timer for its next check. */
  readonly #suspectLeases = new Map<string, NodeJS.Timeout | undefined>()
  #peerName = ''
  #publishTimer: NodeJS.Timeout | undefined
  /** When the pending changes will be published. */
  #nextPublishAt = Infinity
  #isClosed = false

  constructor(nc: NatsConnection, messages: StreamClient) {
    this.#nc = nc
    this.#streamClient = messages
    const subject = messages.subject('life', this.#processId)
    nc.subscribe(subject, { callback: (_, { reply }) => messages.send(reply ?? '', '') })
  }

  /** Starts publishing this process's lease under this peer name, and checks all leases for processes that are gone. */
  async join(peer: string): Promise<void> {
    if (this.#peerName === peer) return
    this.#peerName = peer
    this.#publishLease()
    await this.#checkLeases(this.#streamClient.subject('lease', '>'))
  }

  /**
   * Adds a delivery to the lease.
   *
   * @param held the number of deliveries that this process now holds
   */
  add(id: number, reply: string, held: number): void {
    this.#lease.add(id, reply)
    this.#schedulePublish(Math.min(held / deliveriesPerDelayMs, maxPublishDelayMs))
  }

  delete(id: number): void {
    this.#lease.delete(id)
    this.#schedulePublish()
  }

  /** Republishes the whole lease, because the server may have lost it. */
  republish(): void {
    this.#lease.markAllChanged()
    this.#schedulePublish()
  }

  /** Checks the leases of a peer that cluster membership has reported as dead. */
  onPeerLost(peer: string): void {
    const subjects = this.#streamClient.subject('lease', encodeName(peer), '>')
    this.#checkLeases(subjects).catch((error: unknown) => log('%s: %O', peer, error))
  }

  /** Stops the timers, and publishes any pending changes. */
  close(): void {
    this.#isClosed = true
    clearTimeout(this.#publishTimer)
    for (const timer of this.#suspectLeases.values()) clearTimeout(timer)
    if (this.#peerName !== '') this.#publishLease()
  }

  #schedulePublish(withinMs = maxPublishDelayMs): void {
    if (this.#peerName === '' || this.#isClosed) return
    const dueAt = performance.now() + withinMs
    if (dueAt >= this.#nextPublishAt) return
    clearTimeout(this.#publishTimer)
    this.#nextPublishAt = dueAt
    this.#publishTimer = setTimeout(() => this.#publishLease(), withinMs)
  }

  #publishLease(): void {
    this.#nextPublishAt = Infinity
    const subject = this.#streamClient.subject('lease', encodeName(this.#peerName), this.#processId)
    for (const [chunk, text] of this.#lease.takeChangedChunks()) this.#streamClient.send(`${subject}.${chunk}`, text)
  }

  /** Checks whether the owners of the leases that match this subject filter are alive. */
  async #checkLeases(subjects: string): Promise<void> {
    for (const subject of await this.#streamClient.subjects('leases', subjects)) {
      const incarnation = subject.split('.').at(-2) as string
      if (incarnation === this.#processId || this.#suspectLeases.has(subject)) continue
      this.#suspectLeases.set(subject, undefined)
      void this.#checkLease(subject, incarnation)
    }
  }

  /**
   * Periodically pings the process that owns a lease, until the lease is empty or the process is gone. If the process
   * is gone, its jobs are requeued.
   */
  async #checkLease(subject: string, incarnation: string): Promise<void> {
    try {
      const lease = await this.#streamClient.lastOnSubject('leases', subject)
      if (lease === undefined || lease.data.length === 0) return void this.#suspectLeases.delete(subject)
      if (await this.#isProcessGone(incarnation)) {
        this.#suspectLeases.delete(subject)
        return await this.#requeueLeasedJobs(subject, lease)
      }
    } catch (error) {
      log('%s: %O', incarnation, error)
    }
    if (this.#isClosed) return
    this.#suspectLeases.set(
      subject,
      setTimeout(() => void this.#checkLease(subject, incarnation), recheckIntervalMs),
    )
  }

  async #isProcessGone(incarnation: string): Promise<boolean> {
    try {
      await this.#nc.request(this.#streamClient.subject('life', incarnation), undefined, { timeout: requestTimeoutMs })
      return false
    } catch (error) {
      return isNoResponders(error)
    }
  }

  /** Requeues the jobs of a dead process, unless another process does so first. */
  async #requeueLeasedJobs(subject: string, { seq, data }: StoredMessage): Promise<void> {
    try {
      // Clear the lease with a compare-and-set on its sequence number, so that only one process requeues the jobs.
      await this.#streamClient.store(subject, emptyBytes, {}, seq)
    } catch (error) {
      if (errorCodeOf(error) === ServerCode.wrongSequence) return
      throw error
    }
    for (const reply of new TextDecoder().decode(data).split('\n')) {
      if (reply.startsWith('$JS.ACK.')) this.#streamClient.send(reply, '-NAK')
    }
  }
}

interface LeaseChunk {
  /** The acknowledgment subjects, by delivery ID. */
  readonly replies: Map<number, string>
  isChanged: boolean
}

/**
 * The deliveries that a process holds, split into chunks that each fit in a message. Only changed chunks are
 * republished. The number of deliveries is bounded by the concurrency of the process's consumers.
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

  /** Marks all chunks as changed, so that they are published again. */
  markAllChanged(): void {
    for (const chunk of this.#chunks) chunk.isChanged = true
  }

  /**
   * Yields the chunks that have changed since the last call. Each chunk is a string with one acknowledgment subject per
   * line.
   */
  *takeChangedChunks(): Generator<[at: number, text: string]> {
    for (const [at, chunk] of this.#chunks.entries()) {
      if (!chunk.isChanged) continue
      chunk.isChanged = false
      yield [at, [...chunk.replies.values()].join('\n')]
    }
  }
}
