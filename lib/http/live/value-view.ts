/** The route from which the dashboard reads a key's full value. */
import type { PeerPort } from '../../peer/port.js'
import { HTTPError } from '../errors.js'
import { rawParameter } from '../parameters.js'
import type { Route } from '../routes.js'
import { KeyOwners } from './key-owners.js'
import { formatInFull } from './preview.js'
import type { ValueView } from './protocol.js'

/** Maximum length of a formatted value, in characters. Browsers are slow to lay out longer text. */
const maxTextLength = 1_000_000

const ownerName = rawParameter('peer')
const keyName = rawParameter('key')

/** The names are query parameters, because browsers and proxies rewrite path segments such as `..`. */
export function valueRoute(port: PeerPort): Route {
  const owners = new KeyOwners(port)
  return {
    method: 'GET',
    path: '/live/value',
    writes: false,
    summary: 'Formats the value of ?key= for display, with its type. ?peer= is its owner, as in a search at /live.',
    query: [ownerName, keyName],
    handler: (exchange) => {
      const [owner, key] = [exchange.get(ownerName) ?? port.name, exchange.get(keyName) ?? '']
      const entry = owners.getEntry(owner, key, Infinity)
      if (!entry) throw new HTTPError(404, 'ERR_KEY', `${owner} has no key ${JSON.stringify(key)}`)
      const { value, bytes, version, expiresAt = null } = entry
      const [type, by] = [describeType(value), owners.getWriter(owner, key)]
      const view: ValueView = { type, ...formatInFull(value, maxTextLength), bytes, version, expiresAt, by }
      exchange.json(200, view)
    },
  }
}

function describeType(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value === 'symbol') return 'unreadable'
  if (typeof value !== 'object') return typeof value
  const { name = 'Object' } = (Object.getPrototypeOf(value) as object | null)?.constructor ?? {}
  return name === 'Object' || name === 'Array' ? name.toLowerCase() : name
}
