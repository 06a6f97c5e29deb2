import type { PeerPort } from '../peer/port.js'
import type { Exchange } from './exchange.js'

/** The content of a body, for the OpenAPI description. */
export interface BodySpec {
  /** Default `application/json`. */
  readonly type?: string
  /** A JSON Schema. Default: any value. */
  readonly schema?: object
}

/** A method and path of the HTTP API, with its handler. */
export interface Route {
  readonly method: 'GET' | 'PUT' | 'POST' | 'DELETE'
  /** A path such as `/state/:key`. `:name` matches one segment, and `:name*` at the end matches the rest. */
  readonly path: string
  /** Whether it changes or runs something. That needs the token, if the peer has one. */
  readonly writes: boolean
  /** Whether it works without the right to read. Only for routes that reveal nothing about the cluster. */
  readonly open?: boolean
  /**
   * Whether it skips the checks of `Host` and `Origin`. Health checks of load balancers send any host, and the
   * dashboard must load to explain why its data does not.
   */
  readonly anyHost?: boolean
  /** Whether OPTIONS gets the answer of GET. HAProxy checks with that method by default. */
  readonly isHealthCheck?: boolean
  /** Description for `/openapi.json`, as are the next four fields. */
  readonly summary: string
  /** Query parameters. */
  readonly query?: readonly string[]
  readonly headers?: readonly string[]
  /** The body of the request, if it has one. */
  readonly requestBody?: BodySpec
  /** The successful answers by status. Null: without a body. Default: 200 with JSON. */
  readonly responses?: Readonly<Record<number, BodySpec | null>>
  /** Handles a request. An error that it throws becomes the answer; see `errors.ts`. */
  readonly handler: (exchange: Exchange) => void | Promise<void>
}

/** The result of a lookup: a route with its path parameters, or the methods that the path supports. */
export type RouteMatch =
  | { readonly route: Route; readonly parameters: ReadonlyMap<string, string> }
  | { readonly allowed: readonly string[] }

/** The routes of one peer. Each part of the peer adds its own. The first match wins. */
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

  /** Finds the route for a path that is not decoded yet. HEAD uses the route of GET. */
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

/** The routes of a peer. They exist without HTTP too, so its parts can add theirs at any time. */
export function routesOf(port: PeerPort): RouteTable {
  return port.getOrCreate(RouteTable, () => new RouteTable())
}

/** Converts the path of a route to a regular expression. Paths are constants of this library. */
function compilePath(path: string): { pattern: RegExp; names: string[] } {
  const names: string[] = []
  const source = path.replaceAll('.', String.raw`\.`).replaceAll(/:(\w+)(\*?)/g, (_, name: string, rest: string) => {
    names.push(name)
    return rest ? '(.+)' : '([^/]+)'
  })
  return { pattern: new RegExp(`^${source}$`), names }
}
