import type { IncomingMessage } from 'node:http'
import { unescape } from 'node:querystring'
import { HTTPError } from './errors.js'
import type { RouteMatch, RouteTable } from './routes.js'

/**
 * Rejects a request whose path a proxy has changed, if the client repeats the path in a header, as the dashboard does.
 * For example, nginx can decode `%2F` and merge slashes, which turns a request for the key `a//b` into one for `a/b`.
 * The header never selects a route, because that would bypass a proxy's access rules.
 *
 * @throws HTTPError 400
 */
export function checkSentPath(routes: RouteTable, { method = '', headers }: IncomingMessage, actual: RouteMatch): void {
  const sent = headers['telepathine-sent-path']
  if (typeof sent !== 'string' || describeMatch(routes.find(method, sent)) === describeMatch(actual)) return
  const remedy = 'configure it to forward paths unchanged, or connect to a peer directly'
  throw new HTTPError(400, 'ERR_KEY', `a proxy changed a name in the request's path: ${remedy}`)
}

function describeMatch(match: RouteMatch): string {
  if (!('route' in match)) return ''
  return JSON.stringify([match.route.path, ...[...match.parameters.values()].map((value) => unescape(value))])
}
