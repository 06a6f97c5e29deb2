/**
 * Maps `Gossip` member names between releases, so that either release's simulator can run the other's class. Up to
 * 1.6.0, the members of `view`, `seeds` and `connections` are on `Gossip` itself. Up to 1.5.0, `takeEffects` and
 * `planWake` also have different names.
 */
import { seededRandom } from '../lib/common/pure/random.js'
import type { Connections } from '../lib/gossip/connections.js'
import { defaultConfig } from '../lib/gossip/config.js'
import type { Gossip } from '../lib/gossip/gossip.js'
import type { SeedList } from '../lib/gossip/seed-list.js'
import type { GossipView } from '../lib/gossip/views.js'

type Method = (...args: unknown[]) => unknown
/** A `Gossip` instance from an earlier release. */
type LegacyGossip = Readonly<Record<'join' | 'say' | 'drain' | 'nextWake', Method> & { takeEffects?: Method }>

/** Adapts any release's `Gossip` class to the member names that this release uses. */
export function withCurrentNames(Machine: typeof Gossip): typeof Gossip {
  if (Object.hasOwn(new Machine(defaultConfig, seededRandom(0)), 'view')) return Machine
  const flat = Machine.prototype as unknown as LegacyGossip
  class Mapped extends Machine {
    override readonly view = this as unknown as GossipView
    override readonly connections = this as unknown as Connections
    override readonly seeds = {
      add: (address, kind, now) => flat.join.call(this, address, kind === 'added', now),
    } as SeedList

    override say(...[event, value, lifetimeMs, urgency, ...rest]: Parameters<Gossip['say']>): boolean {
      return flat.say.call(this, event, value, lifetimeMs, urgency === 'may wait', ...rest) as boolean
    }
  }
  if (flat.takeEffects === undefined)
    Object.assign(Mapped.prototype, { takeEffects: flat.drain, planWake: flat.nextWake })
  return Mapped
}

/** Adapts this release's `Gossip` class to the member names that earlier releases' simulators use. */
export function withEarlierNames(Machine: typeof Gossip): typeof Gossip {
  return class extends Machine {
    readonly drain = this.takeEffects.bind(this)
    readonly nextWake = this.planWake.bind(this)
    readonly join = this.seeds.add.bind(this.seeds)
    readonly get = this.view.get.bind(this.view)
    readonly keys = this.view.keys.bind(this.view)
    readonly peer = this.view.peer.bind(this.view)
    readonly peers = this.view.peers.bind(this.view)
    readonly membershipMessages = this.view.membershipMessages.bind(this.view)
    readonly linkUp = this.connections.linkUp.bind(this.connections)
    readonly linkDown = this.connections.linkDown.bind(this.connections)
    readonly backlog = this.connections.backlog.bind(this.connections)

    get name(): string {
      return this.view.name
    }

    get incarnation(): number {
      return this.view.incarnation
    }
  }
}
