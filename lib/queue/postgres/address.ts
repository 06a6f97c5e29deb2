/** Where a database is. This file does not load `pg`. */
import { TelepathineError } from '../../common/errors.js'

/** A `Pool` of `pg`. */
export interface DatabasePool {
  /** How it connects. */
  readonly options: object
  /** The number of its connections. */
  readonly totalCount: number
  /** Lends a connection. */
  connect(): Promise<unknown>
}

interface PoolOptions {
  readonly connectionString?: string
  readonly host?: string
  readonly port?: number
  readonly database?: string
  readonly ssl?: boolean | { readonly key?: unknown; readonly secureContext?: unknown }
}

const host = String.raw`(?:\[[^\]@]*\]|[^/?#@:,]*)(?::\d*)?`
const query = String.raw`(?:[^#&=@]*(?:=[^#&]*)?&)*[^#&=@]*(?:=[^#&]*)?`
/** A password with a bare `/`, `?` or `#` does not match: `pg` would take a part of it for the host, and show it. */
const pattern = new RegExp(String.raw`^(postgres(?:ql)?://)(?:[^/?#]*@)?(${host}(?:/[^?#@]*)?)(?:\?${query})?$`)

/**
 * A URL without its login and its query, which may have a password too.
 *
 * @throws TelepathineError `ERR_OPTION` if it is malformed
 */
export function shownUrl(url: string): string {
  const [, scheme, place] = pattern.exec(url) ?? []
  if (scheme !== undefined) return `${scheme}${place}`
  const rule = 'postgres://user:password@host:port/database, with one host, and encodeURIComponent() for the password'
  throw new TelepathineError('ERR_OPTION', `queue url must be ${rule}`)
}

export function isPool(value: unknown): value is DatabasePool {
  const { connect, options, totalCount } = (value ?? {}) as Partial<DatabasePool>
  return typeof connect === 'function' && typeof options === 'object' && typeof totalCount === 'number'
}

/** The URL of a pool, as far as its options show it. */
export function poolUrl({ options }: DatabasePool): string {
  const { connectionString, host: name = '', port, database = '' } = options as PoolOptions
  if (!connectionString) return `postgres://${name}${port ? `:${port}` : ''}/${database}`
  return connectionString.startsWith('postgres') ? shownUrl(connectionString) : 'postgres://'
}

/** The options of a pool that say how to reach its database. */
const connectionOptions = [
  'connectionString',
  'host',
  'port',
  'database',
  'user',
  'password',
  'options',
  'application_name',
  'ssl',
  'sslnegotiation',
  'enableChannelBinding',
  'stream',
  'Client',
  'onConnect',
]

/** What another thread needs to connect like a pool; undefined if that includes a function or a class. */
export function configOf(pool: DatabasePool): object | undefined {
  const options = pool.options as Readonly<Record<string, unknown>>
  const config = Object.fromEntries(connectionOptions.map((name) => [name, options[name]]))
  const { ssl } = pool.options as PoolOptions
  // `pg` hides the key from copies
  if (typeof ssl === 'object' && ssl !== null) config['ssl'] = { ...ssl, key: ssl.key }
  // the pools of other drivers, such as Neon's, bring a client of their own
  const { Client } = pool as { readonly Client?: { readonly name: string } }
  if (Client?.name !== 'Client' || (typeof ssl === 'object' && ssl?.secureContext !== undefined)) return undefined
  try {
    structuredClone(config)
    return config
  } catch {
    return undefined
  }
}
