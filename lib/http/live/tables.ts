import { MessageRouter } from '../../work/wire/message-router.js'
import { distributionServiceName, getHostedApps } from '../hosted.js'
import type { Member, MemberView } from '../member-view.js'
import type { PeerPort } from '../../peer/port.js'
import { KeyCounts } from './key-counts.js'
import { KeyOwners } from './key-owners.js'
import { preview } from './preview.js'
import type {
  AppRow,
  EntityRow,
  LiveDelta,
  LiveSnapshot,
  PeerRow,
  ProblemRow,
  QueueRow,
  SeedRejectionRow,
  MembershipUpdateRow,
  SharedRow,
  WorkerRow,
} from './protocol.js'
import type { QueueStatus } from './queue-status.js'
import type { MembershipUpdates } from './membership-updates.js'
import { FeedTable } from './table.js'

/** Maximum length of a string that a peer reports about itself, such as its metadata or tags. */
const maxTextLength = 300

/** Row limit for the `shared` table, because an app can have many rooms, each with its own presence list. */
const maxSharedRows = 500

/** Row limit for the `problems` table, because every peer in a large cluster can report the same problem. */
const maxProblemRows = 200

const unknownEntityStats = { open: null, waiting: null, listeners: null, shards: null }

/** The data sources of {@link LiveTables}. */
export interface LiveTablesDeps {
  readonly port: PeerPort
  readonly members: MemberView
  readonly queue: QueueStatus
  readonly membershipUpdates: MembershipUpdates
}

/**
 * The tables that the live feed sends, such as peers, workers and queues. Each update returns the changes since the
 * previous one.
 */
export class LiveTables {
  readonly #deps: LiveTablesDeps
  readonly #keyCounts: KeyCounts
  readonly #peers = new FeedTable<PeerRow>()
  readonly #membershipUpdates = new FeedTable<MembershipUpdateRow>()
  readonly #workers = new FeedTable<WorkerRow>()
  readonly #apps = new FeedTable<AppRow>()
  readonly #queues = new FeedTable<QueueRow>()
  readonly #seedRejections = new FeedTable<SeedRejectionRow>()
  readonly #owners: KeyOwners
  readonly #shared = new FeedTable<SharedRow>()
  readonly #problems = new FeedTable<ProblemRow>()
  readonly #entities = new FeedTable<EntityRow>()

  constructor(deps: LiveTablesDeps) {
    this.#deps = deps
    this.#keyCounts = new KeyCounts(deps.port)
    this.#owners = new KeyOwners(deps.port)
  }

  /** All rows as of the last update. */
  get all(): LiveSnapshot['tables'] {
    return {
      peers: this.#peers.rows,
      rumours: this.#membershipUpdates.rows,
      workers: this.#workers.rows,
      apps: this.#apps.rows,
      queues: this.#queues.rows,
      refusals: this.#seedRejections.rows,
      shared: this.#shared.rows,
      problems: this.#problems.rows,
      entities: this.#entities.rows,
    }
  }

  /**
   * Reads the peer's state and returns the changes to the tables. It can yield to the event loop, but all tables are
   * updated together after the last yield.
   */
  *update(): Generator<undefined, NonNullable<LiveDelta['tables']>> {
    const shared = this.#shared.update(yield* this.#owners.shared(maxSharedRows))
    const members = this.#deps.members.all()
    const peers = this.#peers.update(this.#peerRows(members))
    const problems = this.#problems.update([...this.#notReadyRows(members), ...problemRows(members)])
    const rumours = this.#membershipUpdates.update(this.#deps.membershipUpdates.rows)
    const workers = this.#workers.update(this.#workerRows())
    const entities = this.#entities.update(this.#entityRows())
    const apps = this.#apps.update(this.#appRows())
    const queues = this.#queues.update(this.#deps.queue.rows)
    const rejectingSeeds = this.#deps.port.state.seedRejections.active
    const refusals = this.#seedRejections.update(
      rejectingSeeds.map(({ address, reason }) => ({ key: address, reason })),
    )
    return {
      ...(peers && { peers }),
      ...(rumours && { rumours }),
      ...(workers && { workers }),
      ...(apps && { apps }),
      ...(queues && { queues }),
      ...(refusals && { refusals }),
      ...(shared && { shared }),
      ...(problems && { problems }),
      ...(entities && { entities }),
    }
  }

  /** Discards the key counts in progress. Call this when no more updates are expected for a while. */
  pause(): void {
    this.#keyCounts.discardPartialCounts()
  }

  /** Warns that the other tables can be missing rows, because the serving peer is incomplete. */
  #notReadyRows(members: readonly Member[]): ProblemRow[] {
    const { notReady } = this.#deps.members
    const self = members.find((member) => member.self)
    if (notReady === undefined || self === undefined) return []
    const cause = 'this peer is not ready, so data can be missing here'
    return [{ key: 'not ready', peer: self.name, kind: 'seeds', cause, remedy: notReady.reason, since: self.since }]
  }

  #peerRows(members: readonly Member[]): PeerRow[] {
    const { port } = this.#deps
    this.#keyCounts.startTick()
    return members.flatMap(({ name, state, incarnation, since, metadata }) => {
      const detail = port.state.getPeerDetails(name)
      if (!detail) return []
      return {
        key: name,
        state,
        incarnation,
        since,
        place: Math.round((detail.place / 2 ** 32) * 1e5) / 1e5,
        phi: detail.isWatched ? Math.round(Math.min(detail.phi, 99) * 10) / 10 : null,
        muteSince: detail.muteMs === 0 ? null : Math.round((port.clock.wall() - detail.muteMs) / 1_000) * 1_000,
        version: detail.maxVersion,
        keys: this.#keyCounts.count(name, incarnation, detail.maxVersion, detail.stateBytes),
        bytes: detail.stateBytes,
        metadata: metadata === undefined ? '' : preview(metadata, maxTextLength),
      }
    })
  }

  #workerRows(): WorkerRow[] {
    const endpoints = this.#deps.port.getInstance(MessageRouter)?.registry.summary() ?? []
    const visible = endpoints.filter(({ service }) => service !== distributionServiceName)
    return visible.map(({ service, peer, status, stats, ...offer }) => ({
      key: `${peer} ${service}`,
      service,
      peer,
      version: (offer.version ?? '').slice(0, maxTextLength),
      tags: offer.tags.join(', ').slice(0, maxTextLength),
      concurrency: offer.concurrency,
      load: typeof status === 'number' ? status.toFixed(2) : status === undefined ? '' : preview(status, 40),
      inflight: offer.inflight,
      running: stats?.running ?? null,
      waiting: stats?.waiting ?? null,
      calls: stats?.calls ?? null,
      errors: stats?.errors ?? null,
      refused: stats?.refused ?? null,
      p50: stats?.p50 ?? null,
      p99: stats?.p99 ?? null,
    }))
  }

  #entityRows(): EntityRow[] {
    const { port } = this.#deps
    const router = port.getInstance(MessageRouter)
    return (router?.registry.entityHosts() ?? []).map(({ type, peer, stats }) => ({
      key: `${peer} ${type}`,
      type,
      peer,
      ...((peer === port.name ? router?.entities.get(type)?.() : stats) ?? unknownEntityStats),
    }))
  }

  #appRows(): AppRow[] {
    return getHostedApps(this.#deps.port)
      .apps()
      .flatMap(({ name: app, want, peers }) => {
        const isWanted = want.run
        const statuses = Object.entries(peers)
        if (statuses.length === 0) {
          return [{ key: app, app, peer: '', isWanted, state: 'unknown', version: null, error: '' }]
        }
        return statuses.map(([peer, { state, version = null, error = '' }]) => ({
          key: `${peer} ${app}`,
          app,
          peer,
          isWanted,
          state,
          version,
          error: error.slice(0, maxTextLength),
        }))
      })
  }
}

/** Returns the rows of the `problems` table, with the local peer's problems first. */
function problemRows(members: readonly Member[]): ProblemRow[] {
  const troubled = members.filter(({ problems }) => problems !== undefined)
  return troubled
    .sort((a, b) => Number(b.self) - Number(a.self))
    .flatMap(({ name: peer, problems = [] }) =>
      problems.map(({ subject, ...problem }) => ({ key: `${peer} ${problem.kind} ${subject}`, peer, ...problem })),
    )
    .slice(0, maxProblemRows)
}
