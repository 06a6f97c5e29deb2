import { invalidArgument } from '../../common/arguments.js'
import type { PeerPort } from '../../peer/port.js'
import type { SharedMap } from '../../maps/map.js'
import { SharedRegistry } from '../../maps/shared.js'
import { HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { arrayChunks, arrayRecordChunks, objectChunks } from '../json-chunks.js'
import { timestampParameter } from '../parameters.js'
import type { Route } from '../routes.js'

/** Routes for shared maps, presence lists and counters. */
export function sharedRoutes(port: PeerPort): Route[] {
  const shared = (): SharedRegistry => port.getInstance(SharedRegistry) as SharedRegistry
  const expiry = timestampParameter('expiresAt', port.clock)
  return [
    {
      method: 'GET',
      path: '/maps',
      writes: false,
      summary: 'Lists all shared maps with their key counts.',
      handler: (exchange) => exchange.streamJSON(objectChunks({}, 'maps', arrayChunks(shared().mapSizes()))),
    },
    {
      method: 'GET',
      path: '/maps/:map',
      writes: false,
      summary: 'Lists the keys of a shared map.',
      handler: (exchange) => {
        const map = exchange.parameter('map')
        return exchange.streamJSON(objectChunks({ map }, 'keys', arrayChunks(shared().mapKeys(map))))
      },
    },
    {
      method: 'GET',
      path: '/maps/:map/:key*',
      writes: false,
      summary: 'Returns a key of a shared map, with its value, the peer that set it, and expiresAt.',
      handler: (exchange) => {
        const [name, key] = [exchange.parameter('map'), exchange.parameter('key')]
        const found = findMap(exchange, shared())?.entry(key)
        if (found === undefined) throw missingKeyError(name, key)
        const { value, by, expiresAt = null } = found
        exchange.json(200, { key, map: name, value, by, expiresAt })
      },
    },
    {
      method: 'PUT',
      path: '/maps/:map/:key*',
      writes: true,
      summary: 'Sets a key of a shared map to the JSON value in the body. ?expiresAt= is unix time in milliseconds.',
      query: [expiry],
      requestBody: {},
      responses: { 204: null },
      handler: async (exchange) => {
        const value = await exchange.body()
        const map = shared().map(exchange.parameter('map'))
        map.set(exchange.parameter('key'), value, exchange.get(expiry))
        exchange.empty(204)
      },
    },
    {
      method: 'DELETE',
      path: '/maps/:map/:key*',
      writes: true,
      summary: 'Deletes a key of a shared map.',
      responses: { 204: null },
      handler: (exchange) => {
        const [name, key] = [exchange.parameter('map'), exchange.parameter('key')]
        if (findMap(exchange, shared())?.delete(key) !== true) throw missingKeyError(name, key)
        exchange.empty(204)
      },
    },
    {
      method: 'GET',
      path: '/presence/:list',
      writes: false,
      summary: 'Lists the names in a presence list, each with its entries (peer and meta).',
      handler: (exchange) => {
        const list = exchange.parameter('list')
        const presence = shared().findPresence(list)
        const names = arrayRecordChunks(presence?.allNames() ?? [], (name) => presence?.get(name) ?? [])
        return exchange.streamJSON(objectChunks({ list }, 'names', names))
      },
    },
    {
      method: 'GET',
      path: '/counters',
      writes: false,
      summary: 'Lists all shared counters with their values.',
      handler: (exchange) => exchange.streamJSON(objectChunks({}, 'counters', arrayChunks(shared().walkCounters()))),
    },
    {
      method: 'POST',
      path: '/counters/:name',
      writes: true,
      summary: 'Adds the number in the body to a shared counter, and returns its value.',
      rejects: { headers: ['Idempotency-Key'] },
      requestBody: { schema: { type: 'number' } },
      handler: async (exchange) => {
        const amount = await exchange.body()
        // JSON turns NaN into null, which must not select the default amount.
        if (typeof amount !== 'number') throw invalidArgument('the body', amount, 'a number', 'ERR_VALUE')
        const counter = shared().counter(exchange.parameter('name'))
        counter.add(amount)
        exchange.json(200, { name: counter.name, value: counter.value })
      },
    },
  ]
}

/** Returns the map named in the request, or undefined if no peer has used it. A read must not create the map. */
function findMap(exchange: Exchange, shared: SharedRegistry): SharedMap | undefined {
  const name = exchange.parameter('map')
  return shared.hasMap(name) ? shared.map(name) : undefined
}

function missingKeyError(map: string, key: string): HTTPError {
  return new HTTPError(404, 'ERR_KEY', `the map ${JSON.stringify(map)} has no key ${JSON.stringify(key)}`)
}
