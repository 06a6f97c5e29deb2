import type { Entities } from '../../entities/index.js'
import { getDispatcherInternals } from '../../work/dispatcher.js'
import type { Dispatcher } from '../../work/index.js'
import { entityServicePrefix } from '../../work/routing/entity-stats.js'
import { HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { integerParameter, rawParameter } from '../parameters.js'
import type { Route } from '../routes.js'

const limit = integerParameter('limit', 1, 1_000)
const from = rawParameter('from')

/**
 * Routes for the stored state of entities. Keys and state can be confidential, so even reading requires write access.
 */
export function entityRoutes(work: Dispatcher): Route[] {
  /**
   * Calls `act` with a temporary `Entities` client. The peers that host the entity type perform the operation, so this
   * peer needs neither the entity's definition nor a queue.
   */
  const withEntities = async <T>(exchange: Exchange, act: (entities: Entities<object>) => Promise<T>): Promise<T> => {
    const name = exchange.parameter('type')
    const { defineEntity, Entities } = await import('../../entities/index.js')
    const type = defineEntity(name, { methods: { none: () => undefined } })
    if (getDispatcherInternals(work).router.registry.endpoints(entityServicePrefix + name).length === 0) {
      throw new HTTPError(404, 'ERR_NO_WORKER', `no live peer hosts entities of type ${name}`)
    }
    await using entities = new Entities(work, type, { host: false })
    return await act(entities)
  }
  return [
    {
      method: 'GET',
      path: '/entities/:type',
      writes: true,
      summary:
        "Returns a page of the stored keys of an entity type: { keys, next }. Set ?from= to the previous page's " +
        'next cursor, and ?limit= to the page size (default: 100).',
      query: [limit, from],
      handler: async (exchange) => {
        const range = { limit: exchange.get(limit), from: exchange.get(from) }
        exchange.json(200, await withEntities(exchange, (entities) => entities.keys(range)))
      },
    },
    {
      method: 'GET',
      path: '/entities/:type/:key*',
      writes: true,
      summary: 'Returns the stored state of an entity without opening it: { state, version, isKept }.',
      handler: async (exchange) => {
        const { signal } = exchange
        const found = await withEntities(exchange, (entities) => entities.read(exchange.parameter('key'), { signal }))
        if (found === undefined) throw notFoundError()
        exchange.json(200, found)
      },
    },
    {
      method: 'DELETE',
      path: '/entities/:type/:key*',
      writes: true,
      summary: 'Closes an entity after its earlier calls finish, and deletes its state.',
      responses: { 204: null },
      handler: async (exchange) => {
        const { signal } = exchange
        if (!(await withEntities(exchange, (entities) => entities.delete(exchange.parameter('key'), { signal }))))
          throw notFoundError()
        exchange.empty(204)
      },
    },
  ]
}

function notFoundError(): HTTPError {
  return new HTTPError(404, 'ERR_KEY', 'this key has no stored state')
}
