import type { KeyRow } from '../../http/live/protocol.js'
import type { Feed } from './feed.js'
import { formatInterval } from './format.js'
import { parseTtl, toJSONText } from './input.js'
import { request, RequestError, type RequestOptions } from './request.js'

/** A key and its owner, which is a peer or a shared data structure. */
export type KeyName = Pick<KeyRow, 'peer' | 'key'>

/** How often to send a write that a load balancer keeps delivering to other peers, which reject it. */
const maxDeliveries = 20

/** Returns the map's name if a key's owner is a shared map (`map <name>`), or undefined otherwise. */
export function parseMapName(owner: string): string | undefined {
  return owner.startsWith('map ') ? owner.slice(4) : undefined
}

/** Returns why the page can't change an owner's keys, or undefined if it can. */
export function explainReadOnly({ mirror }: Feed, owner: string): string | undefined {
  if (parseMapName(owner) !== undefined || owner === mirror.self?.name) return undefined
  if (owner === 'counters') return "The dashboard can't change counters."
  return owner.startsWith('presence ')
    ? "The dashboard can't change presence lists."
    : `Only ${owner} can change this key.`
}

/** Describes where an owner's keys are, as in `in map settings` or `on 10.0.0.1:9000`. */
export function describePlace(owner: string): string {
  return `${parseMapName(owner) === undefined ? 'on' : 'in'} ${owner}`
}

/** Sets a key to the value and TTL that the user typed. Resolves with a description of what was stored. */
export async function setKey(feed: Feed, name: KeyName, value: string, ttl: string): Promise<string> {
  const body = toJSONText(value)
  const ttlMs = parseTtl(ttl)
  const expiresAt = ttlMs === undefined ? undefined : Math.round(feed.now() + ttlMs)
  await write(feed, 'PUT', name, { body, query: { expiresAt } })
  const expiry = ttlMs === undefined ? 'no TTL' : `a TTL of ${formatInterval(ttlMs)}`
  return `Set ${JSON.stringify(name.key)} ${describePlace(name.peer)} to ${describeJSON(body)}, with ${expiry}.`
}

/** Sets a key to the value that the user typed, and to the given expiration time. */
export function replaceValue(feed: Feed, name: KeyName, value: string, expiresAt: number | null): Promise<void> {
  return write(feed, 'PUT', name, { body: toJSONText(value), query: { expiresAt: expiresAt ?? undefined } })
}

export function deleteKey(feed: Feed, name: KeyName): Promise<void> {
  return write(feed, 'DELETE', name, {})
}

async function write(feed: Feed, method: string, { peer, key }: KeyName, options: RequestOptions): Promise<void> {
  const map = parseMapName(peer)
  if (map !== undefined) return request(feed, method, ['maps', map, key], options)
  for (let deliveries = 1; ; deliveries++) {
    try {
      return await request(feed, method, ['state', key], { ...options, query: { ...options.query, peer } })
    } catch (error) {
      if (!(error instanceof RequestError && error.status === 409) || deliveries === maxDeliveries) throw error
    }
  }
}

function describeJSON(text: string): string {
  const value: unknown = JSON.parse(text)
  if (value === null) return 'null'
  if (typeof value !== 'object') return `a ${typeof value}`
  return Array.isArray(value) ? 'an array' : 'an object'
}
