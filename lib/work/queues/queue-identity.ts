import { createHash } from 'node:crypto'
import { describeValue } from '../../common/arguments.js'
import type { Notice } from '../../gossip/effects.js'
import { systemKey } from '../../peer/names.js'
import type { PeerObserver, PeerPort } from '../../peer/port.js'
import { encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import type { EngineRecord } from '../../queue/engine.js'
import type { Queue } from '../../queue/queue.js'
import { readAdvert } from '../routing/adverts.js'
import type { ServiceRegistry } from '../routing/service-registry.js'

const version = 1
export const identityName = '\0identity'
/** The advert has the identity, the names that the peer wants to lead, and its database in a list, if known. */
const advertName = 'wq'
const advertKey = systemKey(advertName)
const maxAdvertisedElections = 50
const maxBytes = 16_384
/** A difference counts when it has lasted this long. Peers read a new identity within five seconds of each other. */
const mismatchDelayMs = 6_000

/** The queue of another peer. */
interface OtherQueue {
  readonly identity: string
  /** Empty if it is unknown, as in release 1.2.0. */
  readonly database: string
  readonly elections: readonly unknown[]
  /** When the identity was first seen; monotonic. */
  readonly seenAt: number
}

/**
 * Finds peers that serve or lead the same name from another queue. Each of them runs every schedule and leads.
 *
 * The identity of a queue comes from a random record in it, and from its place. Each peer advertises it. Peers of 1.1.0
 * and earlier do not, and are not compared.
 */
export class QueueIdentity implements PeerObserver {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #registry: ServiceRegistry
  /** The queues of other peers, by peer. Bounded by the members. */
  readonly #others = new Map<string, OtherQueue>()
  /** The names of the peer's leaders; a name may have several. */
  readonly #elections: string[] = []
  readonly #unobserve: () => void
  #identity: string | undefined
  /** Tells a database from its copies, which have the same identity. Empty if the engine cannot tell. */
  #database = ''
  #seenAt = 0
  #isAdvertised = false
  #isEnded = false
  #cancelTimer: (() => void) | undefined

  constructor(port: PeerPort, queue: Queue, registry: ServiceRegistry) {
    this.#port = port
    this.#queue = queue
    this.#registry = registry
    if (queue.engine.records === undefined && queue.place !== '') this.#identity = shortHash(queue.place)
    this.#unobserve = port.observe(this)
  }

  /**
   * Takes over the stored identity, or stores one. Resolves to it; to undefined if another peer was faster and the
   * record is gone again.
   *
   * @param found see {@link identityIn}
   */
  async update(found: string | undefined): Promise<string | undefined> {
    const stored = found ?? (await this.#create())
    const identity = stored && shortHash(`${stored} ${this.#queue.place}`)
    // A database may move behind its address. A peer that started after the move would then seem to use a copy.
    const mayHaveMoved = identity !== this.#identity || this.#findMismatchedPeers().size > 0
    const { values } = this.#queue.engine
    const database =
      mayHaveMoved && values?.place ? await values.place().then((it) => it && shortHash(it)) : this.#database
    const isSame = identity === this.#identity && database === this.#database
    if (this.#isEnded || (isSame && this.#isAdvertised)) return stored
    if (!isSame) this.#seenAt = this.#port.clock.now()
    this.#identity = identity
    this.#database = database
    this.#advertise()
    return stored
  }

  /** Counts a name as led here. Returns a function that ends that. */
  lead(name: string): () => void {
    this.#elections.push(name)
    this.#advertise()
    return () => {
      this.#elections.splice(this.#elections.indexOf(name), 1)
      this.#advertise()
    }
  }

  /** The live peers that take the jobs of a name from another queue, by name. */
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
        this.#others.delete(notice.peer)
      } else if (notice.kind === 'peer:start') {
        this.#scheduleComparison()
      } else if ((notice.kind === 'set' || notice.kind === 'delete') && notice.key === advertKey) {
        this.#handleAdvert(notice.peer, (notice.kind === 'set' ? readAdvert(notice.value) : undefined) ?? [])
      }
    }
  }

  #handleAdvert(peer: string, [identity, ...elections]: readonly unknown[]): void {
    if (typeof identity !== 'string') return void this.#others.delete(peer)
    const known = this.#others.get(peer)
    const listed: unknown = elections.find(Array.isArray)?.[0]
    const database = typeof listed === 'string' ? listed : ''
    const seenAt = known?.identity === identity && known.database === database ? known.seenAt : this.#port.clock.now()
    this.#others.set(peer, { identity, database, elections, seenAt })
    this.#scheduleComparison()
  }

  async #create(): Promise<string | undefined> {
    const { records } = this.#queue.engine
    const random = this.#port.random.fork('queue identity')
    const numbers = [this.#port.clock.wall(), random.below(2 ** 32), random.below(2 ** 32)]
    const bytes = toOwnedBytes(encodeValue([version, shortHash(numbers.join(' '))], maxBytes))
    await records?.replace({ name: identityName, revision: 0, bytes }, [])
    const record = await records?.get(identityName)
    return record && findIdentity([record])
  }

  #advertise(): void {
    if (this.#isEnded || !this.#port.isRunning) return
    const fields = [
      this.#identity,
      ...this.#elections.slice(0, maxAdvertisedElections),
      ...(this.#database === '' ? [] : [[this.#database]]),
    ]
    const advert = this.#identity === undefined ? undefined : toOwnedBytes(encodeValue(fields, maxBytes))
    try {
      this.#isAdvertised = this.#port.advertise(advertName, advert)
    } catch {
      // The peer's state is full. The next update retries the advert.
      this.#isAdvertised = false
    }
    this.#scheduleComparison()
  }

  #findMismatchedPeers(): Map<string, OtherQueue> {
    const own = this.#identity
    const differs = ({ identity, database }: OtherQueue): boolean =>
      identity !== own || (database !== this.#database && database !== '' && this.#database !== '')
    return new Map(
      [...this.#others].filter(
        ([peer, other]) =>
          own !== undefined && differs(other) && peer !== this.#port.name && this.#registry.isAlive(peer),
      ),
    )
  }

  /** Compares the names again and again while a live peer has another queue. */
  #scheduleComparison(): void {
    if (this.#cancelTimer !== undefined || !this.#port.isRunning) return
    this.#cancelTimer = this.#port.clock.after(0, () => this.#compareAll())
  }

  #compareAll(): void {
    const { clock } = this.#port
    let waitMs = Infinity
    for (const [peer, other] of this.#findMismatchedPeers()) {
      const remainingMs = Math.ceil(Math.max(other.seenAt, this.#seenAt) + mismatchDelayMs - clock.now())
      if (remainingMs <= 0) this.#compare(peer, other)
      waitMs = Math.min(waitMs, remainingMs <= 0 ? mismatchDelayMs : remainingMs)
    }
    this.#cancelTimer = waitMs === Infinity ? undefined : clock.after(waitMs, () => this.#compareAll())
  }

  #compare(peer: string, { elections }: OtherQueue): void {
    const own = this.#registry.getPeerEndpoints(this.#port.name)
    const [served] =
      [...this.#registry.getPeerEndpoints(peer)].find(
        ([name, { offer }]) => offer.durable && own.get(name)?.offer.durable,
      ) ?? []
    const name = served ?? this.#elections.find((each) => elections.includes(each))
    if (name === undefined) return
    const cause =
      `${peer} ${served === undefined ? 'leads' : 'serves'} ${describeValue(name)} from a different queue than ` +
      `${this.#port.name} (${this.#queue.url}). Each queue has its own jobs, schedules, locks and leaders`
    const remedy = 'open the same queue on all peers: one directory on one machine, or a server for several machines'
    const subject = `another queue ${this.#port.name} ${name}`
    this.#port.reporter.report({ code: 'ERR_QUEUE', subject, cause, remedy })
  }
}

/** The stored identity. It changes when a queue loses its data. */
export function findIdentity(records: readonly EngineRecord[]): string | undefined {
  const bytes = records.find(({ name }) => name === identityName)?.bytes
  return bytes && Buffer.from(bytes).toString('base64url')
}

function shortHash(text: string): string {
  return createHash('sha256').update(text).digest('base64url').slice(0, 16)
}
