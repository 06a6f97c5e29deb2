import type { Random } from '../../common/pure/random.js'
import type { GossipConfig } from '../config.js'
import type { EffectQueue } from '../effect-queue.js'
import type { MemberList } from '../membership/member-list.js'
import type { ExchangeRequests } from '../replication/exchange-requests.js'
import type { TableReplication } from '../tables/replication.js'

/** The components of a running peer that joining and leaving depend on. */
export interface JoinDeps {
  readonly config: GossipConfig
  readonly memberList: MemberList
  readonly random: Random
  readonly effects: EffectQueue
  readonly requests: ExchangeRequests
  readonly tables: TableReplication
}
