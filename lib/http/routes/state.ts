import { checkConditions } from '../conditions.js'
import { Refusal } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { listPieces, objectPieces } from '../json-pieces.js'
import type { Route } from '../routes.js'
import type { PeerPort } from '../../peer/port.js'

/** Routes that read the keys of any peer, and write those of this one. */
export function stateRoutes(port: PeerPort): Route[] {
  const { peer } = port
  return [
    {
      method: 'GET',
      path: '/state',
      writes: false,
      summary: 'Lists the keys of this peer, or of ?peer=.',
      query: ['peer'],
      answer: (exchange) => {
        const owner = ownerOf(exchange, port)
        return exchange.jsonInPieces(objectPieces({ peer: owner }, 'keys', listPieces(port.state.walkKeys(owner))))
      },
    },
    {
      method: 'GET',
      path: '/state/:key*',
      writes: false,
      summary: 'Returns a key of this peer, or of ?peer=, with its value, version and expiresAt.',
      query: ['peer'],
      headers: ['If-None-Match'],
      gives: { 200: {}, 304: null },
      answer: (exchange) => {
        const owner = ownerOf(exchange, port)
        const key = exchange.parameter('key')
        const held = port.state.held(owner, key)
        if (!held) throw new Refusal(404, 'ERR_KEY', `${owner} has no key ${JSON.stringify(key)}`)
        const { value, version, expiresAt = null } = held
        const etag = tagOf(port, owner, key) ?? ''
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
        'If-None-Match: * sets the key only if it is new, and If-Match only if it is unchanged.',
      query: ['expiresAt'],
      headers: ['If-Match', 'If-None-Match'],
      takes: {},
      gives: { 204: null },
      answer: async (exchange) => {
        const expiresAt = exchange.query('expiresAt')
        const key = exchange.parameter('key')
        const value = await exchange.body()
        checkConditions(exchange, tagOf(port, port.name, key))
        peer.set(key, value, expiresAt === undefined ? undefined : numberOf(expiresAt))
        const etag = tagOf(port, port.name, key)
        exchange.empty(204, etag === undefined ? {} : { etag })
      },
    },
    {
      method: 'DELETE',
      path: '/state/:key*',
      writes: true,
      summary: 'Deletes a key of this peer.',
      headers: ['If-Match'],
      gives: { 204: null },
      answer: (exchange) => {
        const key = exchange.parameter('key')
        checkConditions(exchange, tagOf(port, port.name, key))
        if (!peer.delete(key)) throw new Refusal(404, 'ERR_KEY', `${peer.name} has no key ${JSON.stringify(key)}`)
        exchange.empty(204)
      },
    },
  ]
}

/** The entity tag of a key. It differs after each change, even across restarts. Undefined if the key does not exist. */
function tagOf(port: PeerPort, owner: string, key: string): string | undefined {
  const version = port.state.held(owner, key, 0)?.version
  return version === undefined ? undefined : `"${port.state.view.peer(owner)?.incarnation ?? 0}-${version}"`
}

function ownerOf(exchange: Exchange, port: PeerPort): string {
  const asked = exchange.query('peer') ?? port.name
  if (asked === port.name || port.state.view.peer(asked)) return asked
  throw new Refusal(404, 'ERR_ADDRESS', `${port.name} does not know the peer ${JSON.stringify(asked)}`)
}

/** The moment in a query. */
export function numberOf(text: string): number {
  const number = text === '' ? NaN : Number(text)
  if (Number.isFinite(number)) return number
  throw new Refusal(400, 'ERR_VALUE', `expiresAt must be unix time in milliseconds, got ${JSON.stringify(text)}`)
}
