import type { PeerPort } from '../peer/port.js'
import type { Exchange } from './exchange.js'
import type { Parameter } from './parameters.js'

/** Describes a request or response body in the OpenAPI document. */
export interface BodySpec {
  /** The media type. Defaults to `application/json`. */
  readonly type?: string
  /** A JSON Schema. By default, any value is allowed. */
  readonly schema?: object
  /** The field names, if the body is an object of options. */
  readonly fields?: readonly string[]
}

/** A method and path of the HTTP API, with its handler. */
export interface Route {
  readonly method: 'GET' | 'PUT' | 'POST' | 'DELETE'
  /** A path such as `/state/:key`. `:name` matches one segment, and `:name*` at the end matches the rest. */
  readonly path: string
  /** Whether the route requires write access. */
  readonly writes: boolean
  /** Whether the route is available without read access. If so, it must reveal no keys, values or peer names. */
  readonly open?: boolean
  /**
   * Whether to skip the `Host` and `Origin` checks. Health checks need this because load balancers send arbitrary
   * hosts. The dashboard's assets need it so that the page can load and explain why its data requests are rejected.
   */
  readonly anyHost?: boolean
  /** Whether OPTIONS is handled like GET. HAProxy uses OPTIONS for health checks by default. */
  readonly isHealthCheck?: boolean
  /** The route's description. This field and the next four are used to generate `/openapi.json`. */
  readonly summary: string
  /** The query parameters. A request with any other is rejected (see `validation.ts`). */
  readonly query?: readonly Parameter[]
  /** The request headers. Any other `X-Telepathine-` header is rejected, as is a precondition on a write. */
  readonly headers?: readonly Parameter[]
  /** The request body, if the route expects one. */
  readonly requestBody?: BodySpec
  /** The successful responses by status, where null means no body. Defaults to 200 with JSON. */
  readonly responses?: Readonly<Record<number, BodySpec | null>>
  /** The kinds of undeclared parameters to accept, because this route's clients add them for their own purposes. */
  readonly ignores?: readonly ('query' | 'headers')[]
  /** Parameters that other routes ignore, but that a client would expect to have an effect on this one. */
  readonly rejects?: { readonly query?: readonly string[]; readonly headers?: readonly string[] }
  /** Handles a request. If it throws, the error is sent as the response (see `errors.ts`). */
  readonly handler: (exchange: Exchange) => void | Promise<void>
}

/**
 * The result of a route lookup: either the route with its path parameters or, if no route matches, the methods that the
 * path supports.
 */
export type RouteMatch =
  | { readonly route: Route; readonly parameters: ReadonlyMap<string, string> }
  | { readonly allowed: readonly string[] }

/** A peer's HTTP routes. Each component adds its own, and the first match wins. */
export class RouteTable {
  readonly #routes: { readonly route: Route; readonly pattern: RegExp; readonly names: readonly string[] }[] = []

  /** All routes, in the order in which they were added. */
  get all(): readonly Route[] {
    return this.#routes.map(({ route }) => route)
  }

  /** Adds routes. Returns a function that removes them. */
  add(routes: readonly Route[]): () => void {
    const added = routes.map((route) => ({ route, ...compilePath(route.path) }))
    this.#routes.push(...added)
    return () => {
      for (const each of added) {
        const at = this.#routes.indexOf(each)
        if (at >= 0) this.#routes.splice(at, 1)
      }
    }
  }

  /** Finds the route for a method and a percent-encoded path. HEAD requests use the GET route. */
  find(method: string, path: string): RouteMatch {
    const wanted = method === 'HEAD' ? 'GET' : method
    const allowed = new Set<string>()
    for (const { route, pattern, names } of this.#routes) {
      const found = pattern.exec(path)
      if (!found) continue
      if (route.method === wanted || (method === 'OPTIONS' && route.isHealthCheck)) {
        return { route, parameters: new Map(names.map((name, i) => [name, found[i + 1] ?? ''])) }
      }
      allowed.add(route.method)
      if (route.method === 'GET') allowed.add('HEAD')
      if (route.isHealthCheck) allowed.add('OPTIONS')
    }
    return { allowed: [...allowed] }
  }
}

/** Returns a peer's route table. It exists even if HTTP is disabled, so components can add routes at any time. */
export function getRouteTable(port: PeerPort): RouteTable {
  return port.getOrCreate(RouteTable, () => new RouteTable())
}

/** Converts a route path to a regular expression. Paths are constants in this library, so they are trusted. */
function compilePath(path: string): { pattern: RegExp; names: string[] } {
  const names: string[] = []
  const source = path.replaceAll('.', String.raw`\.`).replaceAll(/:(\w+)(\*?)/g, (_, name: string, rest: string) => {
    names.push(name)
    return rest ? '(.+)' : '([^/]+)'
  })
  return { pattern: new RegExp(`^${source}$`), names }
}
