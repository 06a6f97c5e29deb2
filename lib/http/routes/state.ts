import { checkConditions, writeConditions } from '../conditions.js'
import { HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { arrayChunks, objectChunks } from '../json-chunks.js'
import { rawParameter, stringParameter, timestampParameter } from '../parameters.js'
import type { Route } from '../routes.js'
import type { PeerPort } from '../../peer/port.js'

const ownerName = stringParameter('peer')

/** Routes for reading any peer's keys and writing this peer's keys. */
export function stateRoutes(port: PeerPort): Route[] {
  const { peer } = port
  const expiry = timestampParameter('expiresAt', port.clock)
  return [
    {
      method: 'GET',
      path: '/state',
      writes: false,
      summary: 'Lists the keys of this peer, or of ?peer=.',
      query: [ownerName],
      handler: (exchange) => {
        const owner = resolveOwner(exchange, port)
        return exchange.streamJSON(objectChunks({ peer: owner }, 'keys', arrayChunks(port.state.walkKeys(owner))))
      },
    },
    {
      method: 'GET',
      path: '/state/:key*',
      writes: false,
      summary: 'Returns a key of this peer, or of ?peer=, with its value, version and expiresAt.',
      query: [ownerName],
      headers: [rawParameter('If-None-Match')],
      responses: { 200: {}, 304: null },
      handler: (exchange) => {
        const owner = resolveOwner(exchange, port)
        const key = exchange.parameter('key')
        const entry = port.state.getEntry(owner, key)
        if (!entry) throw new HTTPError(404, 'ERR_KEY', `${owner} has no key ${JSON.stringify(key)}`)
        const { value, version, expiresAt = null } = entry
        const etag = getETag(port, owner, key) ?? ''
        if (checkConditions(exchange, etag)) return exchange.empty(304, { etag })
        exchange.json(200, { key, peer: owner, value, version, expiresAt }, { etag })
      },
    },
    {
      method: 'PUT',
      path: '/state/:key*',
      writes: true,
      summary:
        'Sets a key of this peer to the JSON value in the body. ?expiresAt= is unix time in milliseconds. ' +
        'If-None-Match: * sets the key only if it is new, If-Match only if it is unchanged, and ?peer= only if ' +
        'this peer has that name.',
      query: [expiry, ownerName],
      headers: writeConditions,
      requestBody: {},
      responses: { 204: null },
      handler: async (exchange) => {
        const key = exchange.parameter('key')
        const value = await exchange.body()
        checkIsOwner(exchange, port)
        checkConditions(exchange, getETag(port, port.name, key))
        peer.set(key, value, exchange.get(expiry))
        const etag = getETag(port, port.name, key)
        exchange.empty(204, etag === undefined ? {} : { etag })
      },
    },
    {
      method: 'DELETE',
      path: '/state/:key*',
      writes: true,
      summary: 'Deletes a key of this peer. With ?peer=, only does so if this peer has that name.',
      query: [ownerName],
      headers: writeConditions,
      responses: { 204: null },
      handler: (exchange) => {
        const key = exchange.parameter('key')
        checkIsOwner(exchange, port)
        checkConditions(exchange, getETag(port, port.name, key))
        if (!peer.delete(key)) throw new HTTPError(404, 'ERR_KEY', `${peer.name} has no key ${JSON.stringify(key)}`)
        exchange.empty(204)
      },
    },
  ]
}

/**
 * Returns a key's ETag, or undefined if the key doesn't exist. Every write produces a new ETag, even across restarts.
 */
function getETag(port: PeerPort, owner: string, key: string): string | undefined {
  const version = port.state.getEntry(owner, key, 0)?.version
  return version === undefined ? undefined : `"${port.state.view.peer(owner)?.incarnation ?? 0}-${version}"`
}

/** Rejects a write to another peer's key. A load balancer can deliver a request to any peer. */
function checkIsOwner(exchange: Exchange, { name }: PeerPort): void {
  const owner = exchange.get(ownerName) ?? name
  if (owner === name) return
  throw new HTTPError(409, 'ERR_ADDRESS', `the request reached ${name}, which can't change the keys of ${owner}`)
}

function resolveOwner(exchange: Exchange, port: PeerPort): string {
  const requested = exchange.get(ownerName) ?? port.name
  if (requested === port.name || port.state.view.peer(requested)) return requested
  throw new HTTPError(404, 'ERR_ADDRESS', `${port.name} does not know the peer ${JSON.stringify(requested)}`)
}
