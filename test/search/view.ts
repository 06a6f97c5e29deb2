import type { SharedMap } from '../../lib/maps/map.js'
import type { Telepathine } from '../../lib/telepathine.js'
import type { PeerSnapshot } from './facts.js'
import type { Feature } from './plan.js'
import { getValueId, idsPerProcess } from './values.js'

/** The prefix of the keys that all peers adopt with `believe`. */
export const beliefPrefix = 'believed:'

/**
 * Reads all of a peer's data. `retained` lists values that handlers received, with the IDs that they had at the time.
 */
export function readView(
  peer: Telepathine,
  sharedMaps: readonly SharedMap[],
  features: readonly Feature[],
  retained: readonly (readonly [value: unknown, id: number])[],
): PeerSnapshot {
  const keys = new Map<string, Map<string, number>>()
  const beliefs = new Map<string, number>()
  for (const owner of [peer.name, ...peer.allPeers()]) {
    const ids = new Map<string, number>()
    for (const key of peer.getRemoteKeys(owner)) {
      if (!key.startsWith(beliefPrefix)) ids.set(key, getValueId(peer.getRemote(owner, key)))
      else if (owner === peer.name) beliefs.set(key.slice(beliefPrefix.length), getValueId(peer.get(key)))
    }
    keys.set(owner, ids)
  }
  const maps = new Map<string, number>()
  for (const map of sharedMaps) for (const [key, value] of map) maps.set(key, getValueId(value))
  const entries = features.includes('presence') ? [...peer.presence('online').list().values()].flat() : []
  return {
    live: peer.livePeers(),
    keys,
    beliefs,
    maps,
    mapSize: sharedMaps.reduce((sum, { size }) => sum + size, 0),
    presence: entries.map((entry) => [getValueId(entry.meta), entry.peer]),
    counter: features.includes('counters') ? peer.counter('total').value : 0,
    altered: retained.filter(([value, id]) => getValueId(value) !== id).map(([, id]) => id),
  }
}

/** Returns a checksum of a peer's state, which is used to detect whether that state is still changing. */
export function viewChecksum({ live, keys, beliefs, maps, presence, counter }: PeerSnapshot): number {
  let sum = live.length + presence.length + counter
  for (const ids of [...keys.values(), beliefs, maps]) for (const id of ids.values()) sum += (id % idsPerProcess) + 1
  return sum
}
