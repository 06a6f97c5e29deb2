import type { ObservedPeer } from './checker.js'

/**
 * Describes up to `max` differences between running peers. An empty result means that they have converged: each peer
 * considers exactly the other running peers alive, and has their current incarnations, keys and values.
 */
export function findDifferences(up: readonly ObservedPeer[], max = 5): string[] {
  const found: string[] = []
  for (const observer of up) {
    const live = new Set(observer.live())
    for (const owner of up) {
      if (found.length >= max) return found
      if (owner === observer) continue
      if (live.delete(owner.name)) found.push(...keyDifferences(observer, owner))
      else found.push(`${observer.name} does not consider ${owner.name} alive`)
    }
    for (const name of live) found.push(`${observer.name} considers ${name} alive`)
  }
  return found.slice(0, max)
}

/** Whether `observer` considers `owner` alive, and has all of `owner`'s keys and values. */
export function isInSync(observer: ObservedPeer, owner: ObservedPeer): boolean {
  return observer.live().includes(owner.name) && keyDifferences(observer, owner).length === 0
}

function keyDifferences(observer: ObservedPeer, owner: ObservedPeer): string[] {
  const [held, real] = [observer, owner].map((peer) => peer.view(owner.name)?.incarnation)
  if (held !== real) return [`${observer.name} has incarnation ${held} of ${owner.name}, not ${real}`]
  const found: string[] = []
  const keys = owner.keys(owner.name)
  const about = `of ${owner.name} at ${observer.name}`
  for (const key of keys) {
    const own = owner.read(owner.name, key)
    const known = observer.read(owner.name, key)
    if (own === undefined) continue
    if (known === undefined) found.push(`${key} ${about} is missing`)
    else if (known.version !== own.version) found.push(`${key} ${about} is ${known.version}, not ${own.version}`)
    else if (!bytesEqual(own.value, known.value)) found.push(`${key} ${about} has another value`)
  }
  const own = new Set(keys)
  for (const key of observer.keys(owner.name)) if (!own.has(key)) found.push(`${key} ${about} is still there`)
  return found
}

/** Whether `a` and `b` contain the same bytes, or are both undefined. */
export function bytesEqual(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  if (a === undefined || b === undefined) return a === b
  return a.length === b.length && Buffer.compare(a, b) === 0
}
