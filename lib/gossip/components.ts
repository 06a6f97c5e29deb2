/** Builds the components of a running peer, in the order of their dependencies. Each start builds them anew. */
import type { Random } from '../common/pure/random.js'
import type { GossipConfig } from './config.js'
import type { EffectQueue } from './effect-queue.js'
import { FormerMembers } from './joining/former-members.js'
import { Joining, type Start } from './joining/joining.js'
import { Seeds } from './joining/seeds.js'
import { Heartbeats } from './membership/heartbeats.js'
import { Links } from './membership/links.js'
import { Liveness } from './membership/liveness.js'
import type { Member } from './membership/member.js'
import type { Announce } from './membership/membership-entry.js'
import type { Mesh } from './membership/mesh.js'
import { StandIn } from './membership/stand-in.js'
import { Suspicions } from './membership/suspicions.js'
import { Turns } from './membership/turns.js'
import { Waking } from './membership/waking.js'
import { Watchlist } from './membership/watchlist.js'
import { AntiEntropy } from './spread/anti-entropy.js'
import { Broadcast } from './spread/broadcast.js'
import { Differences } from './spread/differences.js'
import { Exchanges } from './spread/exchanges.js'
import { FlowControl } from './spread/flow.js'
import { Outbox } from './spread/outbox.js'
import { Requests } from './spread/requests.js'
import { Transfers } from './spread/transfers.js'
import { OmissionReports } from './state/omission-reports.js'
import type { OwnLog } from './tables/log-copies.js'
import { Replication } from './tables/replication.js'
import type { TableStore } from './tables/store.js'
import { Sections } from './wire/sections.js'

/** What the components use of `Gossip`. */
interface Core {
  readonly config: GossipConfig
  readonly random: Random
  readonly effects: EffectQueue
  readonly mesh: Mesh
  readonly store: TableStore
  readonly own: OwnLog
  readonly announce: Announce
  readonly start: Start
  /** Called when a member has answered a request. */
  answered(member: Member, address: string): void
}

export interface Components {
  readonly mesh: Mesh
  readonly heartbeats: Heartbeats
  readonly links: Links
  readonly liveness: Liveness
  readonly waking: Waking
  readonly sections: Sections
  readonly flow: FlowControl
  readonly broadcast: Broadcast
  readonly transfers: Transfers
  readonly requests: Requests
  readonly differences: Differences
  readonly exchanges: Exchanges
  readonly antiEntropy: AntiEntropy
  readonly joining: Joining
  readonly seeds: Seeds
  readonly former: FormerMembers
  readonly tables: Replication
  readonly omissions: OmissionReports
}

export function assemble(core: Core, incarnation: number, now: number): Components {
  const { config, random, effects, mesh, store, own, announce } = core
  const outbox = new Outbox(config, mesh, effects)

  const turns = new Turns(config)
  const heartbeats = new Heartbeats(config, mesh, outbox, random, turns)
  const links = new Links(mesh, effects, heartbeats)
  const watchlist = new Watchlist(config, mesh, turns, heartbeats)
  const standIn = new StandIn(config, mesh, turns, heartbeats, watchlist)
  const suspicions = new Suspicions({ config, mesh, effects, random, turns, heartbeats, watchlist, standIn, announce })

  const sections = new Sections(mesh, config, (member, beat, claimed, at) => {
    suspicions.learnHeartbeat(member, beat, at)
    if (claimed > beat) suspicions.learnUnprovenHeartbeat(member, claimed, at)
  })
  const flow = new FlowControl()
  const broadcast = new Broadcast(config, mesh, outbox, sections, flow)
  const transfers = new Transfers(mesh, outbox, sections)
  const liveness = new Liveness({
    config,
    mesh,
    outbox,
    effects,
    random,
    turns,
    heartbeats,
    links,
    watchlist,
    standIn,
    suspicions,
    broadcast,
    announce,
  })

  // The only circular dependency: joining and digests use the tables, which report their progress to both.
  const tables: Replication = new Replication(
    {
      config,
      store,
      mesh,
      outbox,
      own,
      isSigned: mesh.signatureProvider !== undefined,
      sentVersion: () => broadcast.sentVersion,
      isJoining: () => !joining.hasJoined,
      awaitsSeeds: (at) => joining.awaitsSeeds(at),
      progressed: (at) => joining.progressed(at),
      pulled: (peer, at) => joining.pulled(peer, at),
      learned: (at) => {
        mesh.markChanged(mesh.self, at)
        if (joining.hasJoined) antiEntropy.exchange(at)
      },
    },
    incarnation,
  )
  mesh.returned = (member) => tables.returned(member)

  const requests = new Requests({ config, mesh, outbox, flow, random, watchlist, tables })
  const waking = new Waking(config, mesh, requests, now)
  const joinParts = { config, mesh, random, effects, requests, tables }
  const seeds: Seeds = new Seeds({ ...joinParts, isCopying: () => joining.isCopying })
  const joining: Joining = new Joining({ ...joinParts, seeds }, core.start, now)

  const differences = new Differences(config, mesh, flow, watchlist)
  const exchanges = new Exchanges({
    config,
    mesh,
    outbox,
    sections,
    transfers,
    broadcast,
    flow,
    tables,
    requests,
    differences,
    joining,
    seeds,
    answered: (member, address, askedAt, at) => {
      waking.answered(member, askedAt, at)
      core.answered(member, address)
    },
  })
  const antiEntropy = new AntiEntropy({ config, mesh, random, requests, differences, exchanges })
  const omissions = new OmissionReports(config, mesh, outbox, effects)

  return {
    mesh,
    heartbeats,
    links,
    liveness,
    waking,
    sections,
    flow,
    broadcast,
    transfers,
    requests,
    differences,
    exchanges,
    antiEntropy,
    joining,
    seeds,
    former: new FormerMembers({ ...joinParts, seeds, start: core.start }),
    tables,
    omissions,
  }
}
