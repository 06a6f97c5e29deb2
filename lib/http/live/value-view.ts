/** The route from which the dashboard reads a key's full value. */
import { inspect } from 'node:util'
import type { PeerPort } from '../../peer/port.js'
import { HTTPError } from '../errors.js'
import { rawParameter } from '../parameters.js'
import type { Route } from '../routes.js'
import { KeyOwners } from './key-owners.js'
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
      exchange.json(200, { ...viewValue(value), bytes, version, expiresAt, by: owners.getWriter(owner, key) })
    },
  }
}

/** Formats a value as JSON if that loses nothing, and otherwise as the Node.js REPL does. */
export function viewValue(value: unknown): Pick<ValueView, 'type' | 'text' | 'format'> {
  // A symbol is the placeholder for a value that couldn't be decoded.
  if (typeof value === 'symbol') return { type: 'unreadable', text: '', format: 'inspect' }
  const json = isJSON(value) ? JSON.stringify(value, undefined, 2) : undefined
  const text = json ?? inspect(value, { depth: Infinity, maxArrayLength: 1_000, maxStringLength: maxTextLength })
  const type = describeType(value)
  if (text.length > maxTextLength) return { type, text: `${text.slice(0, maxTextLength)}…`, format: 'truncated' }
  return { type, text, format: json === undefined ? 'inspect' : 'json' }
}

/** Whether JSON can hold the value. Decoded values have no cycles. */
function isJSON(value: unknown): boolean {
  const type = describeType(value)
  if (type === 'array') return Array.from(value as unknown[]).every(isJSON)
  if (type === 'object') return Object.values(value as object).every(isJSON)
  if (type === 'number') return Number.isFinite(value) && !Object.is(value, -0)
  return type === 'string' || type === 'boolean' || type === 'null'
}

function describeType(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value !== 'object') return typeof value
  const { name = 'Object' } = (Object.getPrototypeOf(value) as object | null)?.constructor ?? {}
  return name === 'Object' || name === 'Array' ? name.toLowerCase() : name
}
