import { isUtf8 } from 'node:buffer'
import type { IncomingHttpHeaders } from 'node:http'
import { describeValue } from '../common/arguments.js'
import { HTTPError } from './errors.js'
import type { Parameter } from './parameters.js'
import type { Route } from './routes.js'

const headerPrefix = 'x-telepathine-'
/** A write that ignored one of these headers would overwrite data that the client meant to protect. */
const preconditionHeaders = ['if-match', 'if-none-match']
/** Matches the query parameters that cache busters, authenticating proxies and `EventSource` polyfills add. */
const foreignQueryPattern = /^(_|token|access_token|lastEventId|evs_\w+)$/

/**
 * Validates a request's query string and headers against its route's declarations, and returns the parsed values.
 *
 * @throws HTTPError or TelepathineError, with status 400
 */
export function parseParameters(
  route: Route,
  query: string,
  headers: IncomingHttpHeaders,
): ReadonlyMap<Parameter, unknown> {
  const values = new Map<Parameter, unknown>()
  if (query !== '') {
    for (const [name, text] of new URLSearchParams(query)) {
      const parameter = route.query?.find((each) => each.name === name)
      if (parameter === undefined) checkUndeclaredQuery(route, name)
      else if (values.has(parameter) && parameter.schema.type !== 'array') {
        throw badRequest(`query parameter ${name} must be specified once, got another value ${describeValue(text)}`)
      } else values.set(parameter, parameter.parse(text, values.get(parameter)))
    }
  }
  const rules = getHeaderRules(route)
  for (const name in headers) {
    const rule = rules.get(name)
    if (rule === undefined && (!name.startsWith(headerPrefix) || route.ignores?.includes('headers'))) continue
    if (rule === undefined || rule === 'rejected') throw unsupportedHeaderError(route, name)
    values.set(rule, rule.parse(decodeHeader(String(headers[name]))))
  }
  return values
}

/** Node.js reads a header as Latin-1, which is what `fetch` sends. Other clients, such as curl, send UTF-8. */
function decodeHeader(text: string): string {
  const bytes = Buffer.from(text, 'latin1')
  return isUtf8(bytes) ? bytes.toString() : text
}

/** Creates the error for a parameter that would have no effect in combination with the rest of the request. */
export function ineffectiveParameter({ name }: Parameter, when: string, remedy = 'remove it'): HTTPError {
  return badRequest(`${name} has no effect ${when}: ${remedy}`)
}

type HeaderRules = ReadonlyMap<string, Parameter | 'rejected'>
const headerRulesByRoute = new WeakMap<Route, HeaderRules>()

/** Returns the headers that a route parses or rejects, by lowercase name. */
function getHeaderRules(route: Route): HeaderRules {
  let rules = headerRulesByRoute.get(route)
  if (rules === undefined) {
    const rejected = [...(route.method === 'GET' ? [] : preconditionHeaders), ...(route.rejects?.headers ?? [])]
    rules = new Map<string, Parameter | 'rejected'>([
      ...rejected.map((name) => [name.toLowerCase(), 'rejected'] as const),
      ...(route.headers ?? []).map((header) => [header.name.toLowerCase(), header] as const),
    ])
    headerRulesByRoute.set(route, rules)
  }
  return rules
}

/** The error omits the parameter's value, which can be a secret. */
function checkUndeclaredQuery(route: Route, name: string): void {
  const header = route.headers?.find((each) => toBareName(each.name) === toBareName(name))
  const isIgnored = route.ignores?.includes('query') === true || foreignQueryPattern.test(name)
  if (isIgnored && header === undefined && !route.rejects?.query?.includes(name)) return
  const remedy = header === undefined ? describeQuery(route) : `use the ${header.name} header`
  throw badRequest(`${route.method} ${route.path} has no query parameter ${describeValue(name)}: ${remedy}`)
}

/** Reduces the spellings of an option to one, such as `X-Telepathine-Delay-Ms`, `delayMS` and `delay`. */
function toBareName(name: string): string {
  return name.toLowerCase().replaceAll(/^x-telepathine-|[_-]|ms$/g, '')
}

function describeQuery({ query, requestBody }: Route): string {
  if (query !== undefined) return `it accepts ${query.map(({ name }) => name).join(', ')}`
  return requestBody?.fields ? `remove it; the body accepts ${requestBody.fields.join(', ')}` : 'remove it'
}

function unsupportedHeaderError({ method, path, headers = [] }: Route, name: string): HTTPError {
  const known = headers.map((each) => each.name).filter((each) => each.toLowerCase().startsWith(headerPrefix))
  const hint = name.startsWith(headerPrefix) && known.length > 0 ? `, or use one of ${known.join(', ')}` : ''
  return badRequest(`${method} ${path} does not support the header ${describeValue(name)}: remove it${hint}`)
}

function badRequest(message: string): HTTPError {
  return new HTTPError(400, 'ERR_OPTION', message)
}
