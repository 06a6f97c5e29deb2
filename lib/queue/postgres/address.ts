/** Handles PostgreSQL URLs and connection options. This file doesn't load `pg`. */
import { createRequire } from 'node:module'
import type { ConnectionOptions } from 'node:tls'
import { TelepathineError } from '../../common/errors.js'

/** A `Pool` from the `pg` package. */
export interface DatabasePool {
  /** The pool's connection options. */
  readonly options: object
  /** The number of connections in the pool. */
  readonly totalCount: number
  /** Checks out a connection from the pool. */
  connect(): Promise<unknown>
}

interface PoolOptions {
  readonly connectionString?: string
  readonly host?: string
  readonly port?: number
  readonly database?: string
}

const host = String.raw`(?:\[[^\]@]*\]|[^/?#@:,]*)(?::\d*)?`
const query = String.raw`(?:[^#&=@]*(?:=[^#&]*)?&)*[^#&=@]*(?:=[^#&]*)?`
/**
 * Matches a valid PostgreSQL URL. A URL whose password has an unencoded `/`, `?` or `#` doesn't match, because `pg`
 * would mistake part of the password for the host and reveal it.
 */
const urlPattern = new RegExp(String.raw`^(postgres(?:ql)?://)(?:[^/?#]*@)?(${host}(?:/[^?#@]*)?)(?:\?${query})?$`)

/**
 * Returns a URL without its credentials and query string, which can also contain a password.
 *
 * @throws TelepathineError `ERR_OPTION` if the URL is malformed
 */
export function redactUrl(url: string): string {
  const [, scheme, place] = urlPattern.exec(url) ?? []
  if (scheme !== undefined) return `${scheme}${place}`
  const rule = 'postgres://user:password@host:port/database, with one host, and encodeURIComponent() for the password'
  throw new TelepathineError('ERR_OPTION', `queue url must be ${rule}`)
}

export function isPool(value: unknown): value is DatabasePool {
  const { connect, options, totalCount } = (value ?? {}) as Partial<DatabasePool>
  return typeof connect === 'function' && typeof options === 'object' && typeof totalCount === 'number'
}

/**
 * Builds a pool's URL, without credentials, from the pool's options. Any part that the options don't specify is left
 * out.
 */
export function poolUrl({ options }: DatabasePool): string {
  const { connectionString, host: name = '', port, database = '' } = options as PoolOptions
  if (!connectionString) return `postgres://${name}${port ? `:${port}` : ''}/${database}`
  return connectionString.startsWith('postgres') ? redactUrl(connectionString) : 'postgres://'
}

/**
 * The connection options that are read from a `pg` client rather than from `pool.options`, because only a client fills
 * in `pg`'s defaults for them.
 */
const resolvedOptions = ['host', 'port', 'database', 'user', 'password', 'ssl']
const otherOptions = [
  'connectionString',
  'options',
  'application_name',
  'sslnegotiation',
  'enableChannelBinding',
  'scramMaxIterations',
  'connectionTimeoutMillis',
  'keepAlive',
  'keepAliveInitialDelayMillis',
]

/**
 * Returns the options that another thread needs to connect the same way as a pool. Returns undefined if they include a
 * function or class, which can't be sent to a thread.
 */
export function getPoolConfig(pool: DatabasePool): object | undefined {
  const options = pool.options as Readonly<Record<string, unknown>>
  const { Client } = pool as { readonly Client?: new (options: object) => Readonly<Record<string, unknown>> }
  // Other drivers, such as Neon's, have their own client class, which cannot be copied to a thread.
  if (Client?.name !== 'Client' || ['Client', 'stream', 'onConnect'].some((name) => options[name])) return undefined
  const client = new Client(options)
  return cloneOptions([
    ...resolvedOptions.map((name) => [name, client[name]]),
    ...otherOptions.map((name) => [name, options[name]]),
  ])
}

/** Whether a pool verifies its server with its own certificate authorities instead of the default ones. */
export function hasCustomCa(pool: DatabasePool): boolean {
  const { Client } = pool as { readonly Client?: new (options: object) => { readonly ssl?: ConnectionOptions } }
  const ssl = Client && new Client(pool.options).ssl
  return Boolean(ssl?.ca ?? ssl?.secureContext)
}

/** The parts of the `pg` module that the main thread needs. */
export interface PgModule {
  readonly defaults: Readonly<Record<string, unknown>>
  readonly Pool: new (options: object) => DatabasePool
}

/**
 * Returns the `pg` module if the application has already loaded it. Otherwise, the application can't have changed
 * `pg.defaults`, so there is no need to load it.
 */
export function getLoadedPgModule(): PgModule | undefined {
  try {
    const load = createRequire(import.meta.url)
    // The name is computed, because a bundler would resolve a literal name and fail where `pg` is not installed.
    const cached = load.cache[load.resolve(['p', 'g'].join(''))]
    // While an `import` is in progress, the module is already in the cache but has no exports yet.
    return cached?.loaded === true ? (cached.exports as PgModule) : undefined
  } catch {
    return undefined
  }
}

/** Returns a copy of `pg`'s defaults for another thread, or undefined if they include a function. */
export function getPgDefaults({ defaults }: PgModule): object | undefined {
  return cloneOptions(
    [...resolvedOptions, 'options', 'application_name', 'sslnegotiation'].map((name) => [name, defaults[name]]),
  )
}

function cloneOptions(options: readonly unknown[][]): object | undefined {
  const config = Object.fromEntries(options) as {
    ssl?: boolean | { readonly key?: unknown; readonly secureContext?: unknown }
  }
  const { ssl } = config
  if (typeof ssl === 'object' && ssl?.secureContext !== undefined) return undefined
  // Copy the private key explicitly, because `pg` makes it non-enumerable and a clone would lose it.
  if (typeof ssl === 'object' && ssl !== null) config.ssl = { ...ssl, key: ssl.key }
  try {
    return structuredClone(config)
  } catch {
    return undefined
  }
}
