import { createHash } from 'node:crypto'
import { describeValue } from '../../common/arguments.js'
import type { Report } from '../../common/warnings.js'
import type { Notice } from '../../gossip/effects.js'
import { systemKey } from '../../peer/names.js'
import type { PeerObserver, PeerPort } from '../../peer/port.js'
import { encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import type { EngineRecord } from '../../queue/engine.js'
import type { Queue } from '../../queue/queue.js'
import { readAdvert } from '../routing/adverts.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import { QueueErrorReporter } from './queue-errors.js'

const formatVersion = 1
export const identityRecordName = '\0identity'
/**
 * The name of the advertisement that describes a peer's queue. It contains the queue's identity, the names of the
 * peer's leader elections and, if known, the database ID (wrapped in a list).
 */
const advertName = 'wq'
const advertKey = systemKey(advertName)
const maxAdvertisedElections = 50
const maxEncodedBytes = 16_384
/**
 * How long two peers must advertise different queue identities before that is reported. When an identity changes, peers
 * can read the new one up to five seconds apart.
 */
const mismatchDelayMs = 6_000

/** The queue that another peer has advertised. */
interface OtherQueue {
  readonly identity: string
  /** The database ID. Empty if the engine has none, or if that peer's database role isn't allowed to read it. */
  readonly database: string
  readonly elections: readonly unknown[]
  /** When this identity was first seen, on the monotonic clock. */
  readonly seenAt: number
}

/**
 * Detects peers that consume the same job name or join the same leader election through a different queue. That is a
 * misconfiguration, because each queue runs its own schedules and elects its own leaders.
 *
 * A queue's identity is derived from a random record stored in the queue and from the queue's location. Each peer
 * advertises it.
 */
export class QueueIdentity implements PeerObserver {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #registry: ServiceRegistry
  /** The queues of other peers, by peer name. There is at most one entry per cluster member. */
  readonly #otherQueues = new Map<string, OtherQueue>()
  /** The names of the leader elections that this peer has joined. A name can occur more than once. */
  readonly #elections: string[] = []
  readonly #errors: QueueErrorReporter
  readonly #unobserve: () => void
  #identity: string | undefined
  /**
   * An ID that distinguishes the queue's database from copies of it, which would have the same queue identity. Empty if
   * the engine can't distinguish them.
   */
  #databaseId = ''
  #identitySeenAt = 0
  #isAdvertised = false
  #isEnded = false
  #cancelTimer: (() => void) | undefined

  constructor(port: PeerPort, queue: Queue, registry: ServiceRegistry) {
    this.#port = port
    this.#queue = queue
    this.#registry = registry
    this.#errors = new QueueErrorReporter(port)
    if (queue.engine.records === undefined && queue.place !== '') this.#identity = shortHash(queue.place)
    this.#unobserve = port.observe(this)
  }

  /**
   * Adopts the stored identity, or creates one if there is none. Resolves to the stored identity, or to undefined if
   * another peer created it first and the record has since disappeared.
   *
   * @param found the result of {@link findIdentity}
   */
  async update(found: string | undefined): Promise<string | undefined> {
    const stored = found ?? (await this.#createIdentity())
    const identity = stored && shortHash(`${stored} ${this.#queue.place}`)
    // Reread the database ID if the identity has changed or another peer seems to use a different queue. The database
    // may have moved to another server behind the same address. With an outdated ID here, peers that started after the
    // move would appear to be using a copy.
    const mayHaveMoved = identity !== this.#identity || this.#findMismatchedPeers().size > 0
    const { values } = this.#queue.engine
    const database =
      mayHaveMoved && values?.place ? await values.place().then((it) => it && shortHash(it)) : this.#databaseId
    const isSame = identity === this.#identity && database === this.#databaseId
    if (this.#isEnded || (isSame && this.#isAdvertised)) return stored
    if (!isSame) this.#identitySeenAt = this.#port.clock.now()
    this.#identity = identity
    this.#databaseId = database
    this.#advertise()
    return stored
  }

  /** Advertises that this peer has joined a leader election. Returns a function that undoes this. */
  addElection(name: string): () => void {
    this.#elections.push(name)
    this.#advertise()
    return () => {
      this.#elections.splice(this.#elections.indexOf(name), 1)
      this.#advertise()
    }
  }

  /** Returns the live peers that consume jobs from a different queue, by job name. */
  peersOnOtherQueues(): Map<string, string[]> {
    const peersOnOtherQueues = new Map<string, string[]>()
    for (const peer of this.#findMismatchedPeers().keys()) {
      for (const [name, { offer }] of this.#registry.getPeerEndpoints(peer)) {
        if (offer.durable) peersOnOtherQueues.set(name, [...(peersOnOtherQueues.get(name) ?? []), peer])
      }
    }
    return peersOnOtherQueues
  }

  end(): void {
    this.#unobserve()
    this.#identity = undefined
    if (this.#isAdvertised) this.#advertise()
    this.#isEnded = true
    this.stopping()
  }

  started(): void {
    this.#advertise()
  }

  stopping(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'peer:forgotten') {
        this.#otherQueues.delete(notice.peer)
      } else if (notice.kind === 'peer:start') {
        this.#scheduleComparison()
      } else if ((notice.kind === 'set' || notice.kind === 'delete') && notice.key === advertKey) {
        this.#handleAdvert(notice.peer, (notice.kind === 'set' ? readAdvert(notice.value) : undefined) ?? [])
      }
    }
  }

  #handleAdvert(peer: string, [identity, ...elections]: readonly unknown[]): void {
    if (typeof identity !== 'string') return void this.#otherQueues.delete(peer)
    const known = this.#otherQueues.get(peer)
    const listed: unknown = elections.find(Array.isArray)?.[0]
    const database = typeof listed === 'string' ? listed : ''
    const seenAt = known?.identity === identity && known.database === database ? known.seenAt : this.#port.clock.now()
    this.#otherQueues.set(peer, { identity, database, elections, seenAt })
    this.#scheduleComparison()
  }

  async #createIdentity(): Promise<string | undefined> {
    const { records } = this.#queue.engine
    const random = this.#port.random.fork('queue identity')
    const numbers = [this.#port.clock.wall(), random.below(2 ** 32), random.below(2 ** 32)]
    const bytes = toOwnedBytes(encodeValue([formatVersion, shortHash(numbers.join(' '))], maxEncodedBytes))
    await records?.replace({ name: identityRecordName, revision: 0, bytes }, [])
    const record = await records?.get(identityRecordName)
    return record && findIdentity([record])
  }

  #advertise(): void {
    if (this.#isEnded || !this.#port.isRunning) return
    const fields = [
      this.#identity,
      ...this.#elections.slice(0, maxAdvertisedElections),
      ...(this.#databaseId === '' ? [] : [[this.#databaseId]]),
    ]
    const advert = this.#identity === undefined ? undefined : toOwnedBytes(encodeValue(fields, maxEncodedBytes))
    try {
      this.#isAdvertised = this.#port.advertise(advertName, advert)
    } catch {
      // The peer's replicated state has reached its size limit. The next update retries the advertisement.
      this.#isAdvertised = false
    }
    this.#scheduleComparison()
  }

  #findMismatchedPeers(): Map<string, OtherQueue> {
    const own = this.#identity
    const differs = ({ identity, database }: OtherQueue): boolean =>
      identity !== own || (database !== this.#databaseId && database !== '' && this.#databaseId !== '')
    return new Map(
      [...this.#otherQueues].filter(
        ([peer, other]) =>
          own !== undefined && differs(other) && peer !== this.#port.name && this.#registry.isAlive(peer),
      ),
    )
  }

  /**
   * Schedules a check for peers that use the same job name or leader election through a different queue. The check
   * repeats for as long as any live peer has a different queue.
   */
  #scheduleComparison(): void {
    if (this.#cancelTimer !== undefined || !this.#port.isRunning) return
    this.#cancelTimer = this.#port.clock.after(0, () => this.#checkMismatchedPeers())
  }

  #checkMismatchedPeers(): void {
    const { clock } = this.#port
    let waitMs = Infinity
    for (const [peer, other] of this.#findMismatchedPeers()) {
      const remainingMs = Math.ceil(Math.max(other.seenAt, this.#identitySeenAt) + mismatchDelayMs - clock.now())
      if (remainingMs <= 0) this.#reportSharedNames(peer, other)
      waitMs = Math.min(waitMs, remainingMs <= 0 ? mismatchDelayMs : remainingMs)
    }
    // An `error` listener may have stopped the peer.
    const isDone = waitMs === Infinity || this.#isEnded || !this.#port.isRunning
    this.#cancelTimer = isDone ? undefined : clock.after(waitMs, () => this.#checkMismatchedPeers())
  }

  /** Two leaders are an error, whereas a shared job name can be intentional, as with a local queue on each machine. */
  #reportSharedNames(peer: string, { elections }: OtherQueue): void {
    const own = this.#registry.getPeerEndpoints(this.#port.name)
    const [served] =
      [...this.#registry.getPeerEndpoints(peer)].find(
        ([name, { offer }]) => offer.durable && own.get(name)?.offer.durable,
      ) ?? []
    if (served !== undefined) this.#port.reporter.report(this.#createReport(peer, 'serves', served))
    for (const name of this.#elections.filter((each) => elections.includes(each)))
      this.#errors.report(this.#createReport(peer, 'leads', name))
  }

  #createReport(peer: string, verb: 'serves' | 'leads', name: string): Report {
    const cause =
      `${peer} ${verb} ${describeValue(name)} from a different queue than ` +
      `${this.#port.name} (${this.#queue.url}). Each queue has its own jobs, schedules, locks and leaders`
    const remedy = 'open the same queue on all peers: one directory on one machine, or a server for several machines'
    return { code: 'ERR_QUEUE', subject: `another queue ${this.#port.name} ${verb} ${name}`, cause, remedy }
  }
}

/** Returns the queue's stored identity, which changes if the queue loses its data. */
export function findIdentity(records: readonly EngineRecord[]): string | undefined {
  const bytes = records.find(({ name }) => name === identityRecordName)?.bytes
  return bytes && Buffer.from(bytes).toString('base64url')
}

function shortHash(text: string): string {
  return createHash('sha256').update(text).digest('base64url').slice(0, 16)
}
