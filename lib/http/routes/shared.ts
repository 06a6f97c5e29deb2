import type { PeerPort } from '../../peer/port.js'
import type { SharedMap } from '../../maps/map.js'
import { Shared } from '../../maps/shared.js'
import { Refusal } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { listPieces, listsPieces, objectPieces } from '../json-pieces.js'
import type { Route } from '../routes.js'
import { numberOf } from './state.js'

/** Routes for what all peers share: maps, presence lists and counters. */
export function sharedRoutes(port: PeerPort): Route[] {
  const shared = (): Shared => port.owned(Shared) as Shared
  return [
    {
      method: 'GET',
      path: '/maps',
      writes: false,
      summary: 'Lists all shared maps with their key counts.',
      answer: (exchange) => exchange.jsonInPieces(objectPieces({}, 'maps', listPieces(shared().mapSizes()))),
    },
    {
      method: 'GET',
      path: '/maps/:map',
      writes: false,
      summary: 'Lists the keys of a shared map.',
      answer: (exchange) => {
        const map = exchange.parameter('map')
        return exchange.jsonInPieces(objectPieces({ map }, 'keys', listPieces(shared().mapKeys(map))))
      },
    },
    {
      method: 'GET',
      path: '/maps/:map/:key*',
      writes: false,
      summary: 'Returns a key of a shared map, with its value, the peer that set it, and expiresAt.',
      answer: (exchange) => {
        const [name, key] = [exchange.parameter('map'), exchange.parameter('key')]
        const found = mapOf(exchange, shared())?.entry(key)
        if (found === undefined) throw missing(name, key)
        const { value, by, expiresAt = null } = found
        exchange.json(200, { key, map: name, value, by, expiresAt })
      },
    },
    {
      method: 'PUT',
      path: '/maps/:map/:key*',
      writes: true,
      summary: 'Sets a key of a shared map to the JSON value in the body. ?expiresAt= is unix time in milliseconds.',
      query: ['expiresAt'],
      takes: {},
      gives: { 204: null },
      answer: async (exchange) => {
        const expiresAt = exchange.query('expiresAt')
        const value = await exchange.body()
        const map = shared().map(exchange.parameter('map'))
        map.set(exchange.parameter('key'), value, expiresAt === undefined ? undefined : numberOf(expiresAt))
        exchange.empty(204)
      },
    },
    {
      method: 'DELETE',
      path: '/maps/:map/:key*',
      writes: true,
      summary: 'Deletes a key of a shared map.',
      gives: { 204: null },
      answer: (exchange) => {
        const [name, key] = [exchange.parameter('map'), exchange.parameter('key')]
        if (mapOf(exchange, shared())?.delete(key) !== true) throw missing(name, key)
        exchange.empty(204)
      },
    },
    {
      method: 'GET',
      path: '/presence/:list',
      writes: false,
      summary: 'Lists the names in a presence list, each with its entries (peer and meta).',
      answer: (exchange) => {
        const list = exchange.parameter('list')
        const presence = shared().listed(list)
        const names = listsPieces(presence?.allNames() ?? [], (name) => presence?.get(name) ?? [])
        return exchange.jsonInPieces(objectPieces({ list }, 'names', names))
      },
    },
    {
      method: 'GET',
      path: '/counters',
      writes: false,
      summary: 'Lists all shared counters with their values.',
      answer: (exchange) => exchange.jsonInPieces(objectPieces({}, 'counters', listPieces(shared().walkCounters()))),
    },
    {
      method: 'POST',
      path: '/counters/:name',
      writes: true,
      summary: 'Adds the number in the body to a shared counter, and returns its value.',
      takes: { schema: { type: 'number' } },
      answer: async (exchange) => {
        const amount = await exchange.body()
        const counter = shared().counter(exchange.parameter('name'))
        counter.add(amount as number)
        exchange.json(200, { name: counter.name, value: counter.value })
      },
    },
  ]
}

/** The map that a request names, if any peer has used it. Reading must not create one. */
function mapOf(exchange: Exchange, shared: Shared): SharedMap | undefined {
  const name = exchange.parameter('map')
  return shared.hasMap(name) ? shared.map(name) : undefined
}

function missing(map: string, key: string): Refusal {
  return new Refusal(404, 'ERR_KEY', `the map ${JSON.stringify(map)} has no key ${JSON.stringify(key)}`)
}
