import { networkInterfaces } from 'node:os'
import { Server as TLSServer } from 'node:tls'
import { defaultConfig, keyBytesMax, type GossipConfig } from '../gossip/config.js'
import { refuse } from '../common/arguments.js'
import { TelepathineError } from '../gossip/errors.js'
import { plainPEM, secretLengthMin } from '../common/handwritten.js'
import type { Random } from '../gossip/random.js'
import type { Clock } from '../common/clock.js'
import { checkDuration } from '../common/times.js'
import { addressLookup, familyOf, isLoopback, parseHost } from '../net/address.js'
import { type CertificateOptions, Certificates } from '../net/certificates.js'
import { Keyring } from '../net/keyring.js'
import { sealBytes } from '../net/seal.js'
import type { Security, Transport } from '../net/transport.js'
import { stampBytes } from './stamps.js'
import { checkIdle, type SharedServer } from './userserver.js'
import type { SayOptions } from './types.js'
import { encodeValue } from './values.js'

/**
 * Options of `new Telepathine(port, seeds, options)`. All have sensible defaults. Durations are in milliseconds, sizes
 * in bytes. An unknown option, a wrong type or a number out of range throws `ERR_OPTION`; an invalid host throws
 * `ERR_ADDRESS`.
 */
export interface TelepathineOptions {
  /**
   * Host under which other peers reach this one. Host and port are the peer's name. Default `127.0.0.1`, which other
   * machines cannot reach. In a cluster of several machines, set this machine's address in their network.
   */
  address?: string
  /**
   * Host to listen on. Default: `address` if this machine has it, otherwise all interfaces (NAT, containers, host
   * names).
   */
  bind?: string
  /**
   * Replacements for addresses to dial: host to host, or `host:port` to `host:port`. Use it for peers behind address
   * translation whose names do not work from here. Default: none.
   */
  addressMap?: Readonly<Record<string, string>>
  /**
   * Name of the cluster, 1 to 255 characters. Peers of clusters with different names never mix; clusters that keep the
   * default name may. Default `telepathine`.
   */
  cluster?: string
  /**
   * Pre-shared key of the cluster, at least 16 characters (`telepathine keygen` creates one), or up to 8 keys: the
   * first one seals, all of them open. Several keys allow a change while the cluster runs; see
   * `Telepathine.rekey`. The key seals datagrams, and connections use TLS 1.3. Default: none, and anyone who can
   * reach the port can join.
   */
  network?: string | readonly string[]
  /**
   * Certificates instead of a key. Each peer proves its name with its certificate. All traffic uses TLS connections,
   * without datagrams. Default: none.
   */
  tls?: CertificateOptions
  /**
   * An HTTP or HTTPS server that shares the port, with its WebSockets; such as one with Express, Fastify, Nest or
   * Socket.IO. The peer listens and passes it all connections that are not from peers: leave out its `listen()`.
   * `stop()` closes the port, but neither the server nor its connections. Default: none.
   *
   * `ERR_OPTION`: the server listens already; `bind` is not on loopback, and there is neither `network` nor `tls`, so
   * every visitor could join; an HTTPS server is combined with `tls`, where peers and visitors look alike.
   */
  server?: SharedServer
  /** HTTP on the same port: true, or {@link HTTPOptions}. Default false. */
  http?: boolean | HTTPOptions
  /** Whether small messages are UDP datagrams. Default true. Turn it off in a network that allows only TCP. */
  udp?: boolean
  /**
   * Defaults of the intervals and the failure detector; single options override them. `local`: one machine, heartbeats
   * every 250 ms, so failures are found in half the time. `lan`: the defaults. `wan`: heartbeats every second and a
   * tolerated pause of 3 s, for links with jitter. Default `lan`.
   */
  preset?: 'local' | 'lan' | 'wan'
  /**
   * Interval between regular exchanges, 20 to 600,000, default 1,000. It limits how late lost updates are repaired; new
   * updates do not wait for it.
   */
  gossipIntervalMS?: number
  /**
   * Interval between heartbeats to each observer of this peer, 20 to 60,000, default 500. A silent peer is suspected
   * after about 4 intervals and declared dead 1 to 5 intervals later. Use the same value on all peers.
   */
  heartbeatIntervalMS?: number
  /** Failure detector: the threshold alone, or {@link PhiOptions}. */
  phi?: number | PhiOptions
  /**
   * How long the keys of a dead peer are kept, at least 1,000, default 900,000 (15 minutes). Then they are removed, and
   * `peer:forgotten` is emitted.
   */
  forgetAfterMS?: number
  /**
   * Whether heartbeats appear as values: `set` with key `__heartbeat__` and a count, for each live peer in every
   * `heartbeatIntervalMS`. Default false. For graphs and debugging, as in the original.
   */
  emitValueOnHeartBeat?: boolean
  /**
   * Data about this peer, which others receive with `peer:new`. Any value of up to 1,024 bytes encoded. Default: none.
   */
  metadata?: unknown
  /** Longest key or event name, in bytes; 1 to 16,384, default 1,024. */
  maxKeyBytes?: number
  /** Largest value or event data, encoded; 16 to 1 GiB, default 8 MiB or what `maxFrameBytes` leaves. */
  maxValueBytes?: number
  /** Largest message over a connection; 65,536 to 2 GiB. Default 16 MiB, or more if a key and a value need it. */
  maxFrameBytes?: number
  /**
   * Most peers that are known, including dead ones; 1 to 1,000,000, default 20,000. Beyond it, a new peer replaces the
   * one that died first, and is ignored if all are alive.
   */
  maxPeers?: number
  /**
   * Limit for the keys and values of one peer, with 100 bytes added for each; from 65,536, default 64 MiB. Use the same
   * value on all peers.
   */
  maxStateBytes?: number
  /**
   * Limit for the stored events of one peer, which serve peers that join or missed them. The oldest are dropped first.
   * From 65,536, default 64 MiB.
   */
  maxEventBytes?: number
  /**
   * File with the known peers and this peer's incarnation. It lets the peer rejoin after a restart even if no seed
   * answers. Written within 3 s of a change. Default: none.
   */
  snapshot?: string
  /** Clock, for tests. Default: the system's. */
  clock?: Clock
  /** Random numbers, for tests. Default: seeded from the system's entropy. */
  random?: Random
  /** Network, for tests. It must support being opened again after it was closed. Default: UDP and TCP sockets. */
  transport?: Transport
}

/**
 * Access to a peer over HTTP. Without a token, a peer on loopback allows everything to local users. A peer on another
 * address then allows reading only.
 */
export interface HTTPOptions {
  /**
   * Path below which the routes are, such as `/cluster`. Default: at the root. Required with the option `server`, which
   * answers all other paths.
   */
  path?: string
  /** Token that clients send as `Authorization: Bearer <token>` to change or run something; at least 8 characters. */
  token?: string
  /**
   * Whether reading needs the token as well; `/healthz` and `/readyz` never do. Default false, or true with the option
   * `server`, whose visitors could read otherwise.
   */
  private?: boolean
  /**
   * Further host names of this peer, such as that of a proxy. Loopback, `address` and the address of the connection are
   * always valid. Requests with other host names are refused, so that no foreign name can point to this peer. Default:
   * none.
   */
  hosts?: readonly string[]
  /** Largest JSON body of a request; 1,024 to 1 GiB, default 1 MiB. */
  maxBodyBytes?: number
  /** Whether to answer the original's `POST /hello`, `/start`, `/stop` and their like. Default false. */
  legacy?: boolean
  /**
   * Whether `/metrics` includes metrics of the process: memory, CPU, garbage collection. Default false, because many
   * applications report them already.
   */
  processMetrics?: boolean
}

/** Settings of the failure detector; see {@link PhiAccrualDetector}. */
export interface PhiOptions {
  /**
   * Threshold of suspicion, 1 to 100, default 8. At 8, one suspicion in 10^8 intervals is false, if intervals vary as
   * before.
   */
  threshold?: number
  /**
   * Silence beyond the usual interval that is tolerated; 0 to 600,000, default 1.5 `heartbeatIntervalMS`, at least 300.
   */
  acceptablePauseMS?: number
  /** Smallest assumed deviation of the intervals; 1 to 60,000, default a quarter of `heartbeatIntervalMS`. */
  minDeviationMS?: number
}

/** The checked options, for the protocol and for the parts around it. */
export interface Settings {
  readonly gossip: GossipConfig
  /** Without the stamp that keys carry. */
  readonly maxValueBytes: number
  readonly address: string
  readonly bind: string
  readonly addressMap: Readonly<Record<string, string>>
  readonly security: Security | undefined
  readonly emitValueOnHeartBeat: boolean
  readonly snapshot: string | undefined
  /** Undefined: no HTTP. */
  readonly http: HTTPSettings | undefined
  readonly clock: Clock | undefined
  readonly random: Random | undefined
  readonly transport: Transport | undefined
  readonly server: SharedServer | undefined
}

/** The checked {@link HTTPOptions}. */
export interface HTTPSettings {
  /** Without a slash at the end; empty for the root. */
  readonly path: string
  readonly token: string | undefined
  readonly private: boolean
  /** Canonical; with `address`. */
  readonly hosts: readonly string[]
  /** The option `hosts` alone. */
  readonly pages: readonly string[]
  readonly maxBodyBytes: number
  readonly legacy: boolean
  readonly processMetrics: boolean
}

const presets = {
  local: { gossipIntervalMs: 500, heartbeatIntervalMs: 250, pauseMs: 375 },
  lan: { gossipIntervalMs: 1_000, heartbeatIntervalMs: 500, pauseMs: undefined },
  wan: { gossipIntervalMs: 2_000, heartbeatIntervalMs: 1_000, pauseMs: 3_000 },
} as const

/** Default duration of an event. */
export const eventDurationMs = 20_000

const metadataBytesMax = 1_024
/** Bytes of a message besides the key and value of one entry. */
const frameOverheadBytes = 4_096

/**
 * Checks options and fills in the defaults.
 *
 * @throws TelepathineError `ERR_OPTION` names the option, the rule and the value; `ERR_ADDRESS`, `ERR_VALUE` and
 * `ERR_TOO_LARGE` concern addresses and metadata
 */
export function checkOptions(options: TelepathineOptions = {}): Settings {
  const read = new OptionReader(options, optionNames, '')
  const preset = presets[read.oneOf('preset', Object.keys(presets) as (keyof typeof presets)[], 'lan')]
  const heartbeatIntervalMs = read.number('heartbeatIntervalMS', 20, 60_000, preset.heartbeatIntervalMs)
  const phi = read.phi()
  const pauseMs = preset.pauseMs ?? Math.max(300, 1.5 * heartbeatIntervalMs)
  const address = parseHost(read.text('address') ?? '127.0.0.1')
  if (isUnspecified(address)) throw refuse('option address', address, 'one that others can reach (see bind)')
  const bind = read.text('bind')
  const addressMap = read.table('addressMap')
  addressLookup(addressMap)
  const maxKeyBytes = read.whole('maxKeyBytes', 1, keyBytesMax, defaultConfig.maxKeyBytes)
  const frameAsked = read.whole('maxFrameBytes', 1 << 16, 2 ** 31, 0)
  const frameBytesBeside = maxKeyBytes + frameOverheadBytes
  const valueMax = Math.min(2 ** 30, frameAsked === 0 ? Infinity : frameAsked - frameBytesBeside)
  const maxValueBytes = read.whole('maxValueBytes', 16, valueMax, Math.min(valueMax, defaultConfig.maxValueBytes))
  const cluster = read.text('cluster', 255) ?? defaultConfig.cluster
  const transport = read.withMethods('transport', options.transport, ['open', 'sendDatagram', 'sendFrame', 'close'])
  const security = checkSecurity(options, cluster, address)
  if (security !== undefined && transport !== undefined && transport.renew === undefined) {
    throw new TelepathineError('ERR_OPTION', 'options network and tls are for sockets, not for the transport given')
  }
  const host = bind === undefined ? bindFor(address) : parseHost(bind)
  const settings: Settings = {
    gossip: Object.freeze({
      ...defaultConfig,
      cluster,
      metadata: encodeMetadata(options.metadata),
      // All peers would share a key for datagrams, so these could not prove their sender.
      udp: read.flag('udp', true) && !(security instanceof Certificates),
      identified: security instanceof Certificates,
      maxDatagramBytes: defaultConfig.maxDatagramBytes - (security instanceof Keyring ? sealBytes : 0),
      gossipIntervalMs: read.number('gossipIntervalMS', 20, 600_000, preset.gossipIntervalMs),
      heartbeatIntervalMs,
      phiThreshold: phi.number('threshold', 1, 100, defaultConfig.phiThreshold),
      acceptablePauseMs: phi.number('acceptablePauseMS', 0, 600_000, pauseMs),
      minDeviationMs: phi.number('minDeviationMS', 1, 60_000, Math.max(20, heartbeatIntervalMs / 4)),
      suspicionMinMs: 0.8 * heartbeatIntervalMs,
      suspicionMaxMs: 5 * heartbeatIntervalMs,
      forgetAfterMs: read.number('forgetAfterMS', 1_000, Number.MAX_SAFE_INTEGER, defaultConfig.forgetAfterMs),
      maxFrameBytes: frameAsked || Math.max(defaultConfig.maxFrameBytes, maxValueBytes + frameBytesBeside),
      maxKeyBytes,
      maxValueBytes: maxValueBytes + stampBytes,
      maxStateBytes: read.whole('maxStateBytes', 1 << 16, Number.MAX_SAFE_INTEGER, defaultConfig.maxStateBytes),
      maxEventBytes: read.whole('maxEventBytes', 1 << 16, Number.MAX_SAFE_INTEGER, defaultConfig.maxEventBytes),
      maxPeers: read.whole('maxPeers', 1, 1_000_000, defaultConfig.maxPeers),
    }),
    maxValueBytes,
    address,
    bind: host,
    http: checkHTTP(read, address, options.server !== undefined),
    addressMap,
    security,
    emitValueOnHeartBeat: read.flag('emitValueOnHeartBeat', false),
    snapshot: read.text('snapshot'),
    clock: read.withMethods('clock', options.clock, ['now', 'wall', 'after', 'soon']),
    random: read.withMethods('random', options.random, ['below', 'unit', 'fork']),
    transport,
    server: options.server === undefined ? undefined : checkServer(options, host, security),
  }
  return Object.freeze(settings)
}

const optionNames: readonly (keyof TelepathineOptions)[] = [
  'address', 'bind', 'addressMap', 'cluster', 'network', 'tls', 'http', 'udp', 'preset', 'gossipIntervalMS',
  'heartbeatIntervalMS', 'phi', 'forgetAfterMS', 'emitValueOnHeartBeat', 'metadata', 'maxKeyBytes', 'maxValueBytes',
  'maxFrameBytes', 'maxPeers', 'maxStateBytes', 'maxEventBytes', 'snapshot', 'clock', 'random', 'transport', 'server',
]

const keyLengthMax = 4_096
const keysMax = 8

/**
 * Checks a pre-shared key or a list of them. Errors never contain a key.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkKeys(network: unknown): readonly string[] {
  const keys: readonly unknown[] = Array.isArray(network) ? network : [network]
  const complain = (what: string): TelepathineError => {
    const allowed = `a string of ${secretLengthMin.network} characters or more, or a list of 1 to ${keysMax} of them`
    return new TelepathineError('ERR_OPTION', `option network must be ${allowed}, got ${what}`)
  }
  if (keys.length === 0 || keys.length > keysMax) throw complain(`a list of ${keys.length}`)
  for (const key of keys) {
    if (typeof key !== 'string') throw complain(key === null ? 'null' : `a ${typeof key}`)
    const { length } = key
    if (length < secretLengthMin.network || length > keyLengthMax) throw complain(`a key of ${length} characters`)
  }
  return keys as readonly string[]
}

/**
 * Checks certificates as far as possible without a connection. Errors never contain a key.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkCertificates<T>(tls: unknown, use: (options: CertificateOptions) => T): T {
  const names: readonly (keyof CertificateOptions)[] = ['cert', 'key', 'ca']
  if (typeof tls !== 'object' || tls === null) {
    const allowed = `an object with ${names.join(', ')}`
    throw new TelepathineError('ERR_OPTION', `option tls must be ${allowed}, got a ${typeof tls}`)
  }
  const read = new OptionReader(tls, names, 'tls.')
  for (const name of names) {
    const value = read.value(name)
    if ((typeof value === 'string' || value instanceof Uint8Array) && value.length > 0) continue
    throw new TelepathineError('ERR_OPTION', `option tls.${name} must be a PEM text, as a string or a Buffer`)
  }
  try {
    const { cert, key, ca } = tls as CertificateOptions
    return use({ cert: plainPEM(cert), key: plainPEM(key), ca: plainPEM(ca) })
  } catch (error) {
    throw new TelepathineError('ERR_OPTION', `option tls: ${(error as Error).message}`, { cause: error })
  }
}

function checkSecurity(options: TelepathineOptions, cluster: string, address: string): Security | undefined {
  const { network, tls } = options
  if (network !== undefined && tls !== undefined) {
    throw new TelepathineError('ERR_OPTION', 'options must have network or tls, got both')
  }
  if (network !== undefined) return new Keyring(checkKeys(network), cluster)
  return tls === undefined ? undefined : checkCertificates(tls, (checked) => new Certificates(checked, address))
}

/** Refuses a server if its clients could join the cluster, or if they look like peers. */
function checkServer({ server, transport }: TelepathineOptions, bind: string, security: Security | undefined) {
  // loaded already if there is a server, and otherwise slow to import
  const { Server: HTTPServer } = process.getBuiltinModule('node:http')
  const isServer = server instanceof HTTPServer || server instanceof TLSServer
  if (!isServer) throw refuse('option server', server, 'an http.Server or https.Server')
  checkIdle(server)
  const complain = (...parts: string[]) => new TelepathineError('ERR_OPTION', `option server ${parts.join('')}`)
  if (transport !== undefined) throw complain('is for sockets, not for the transport given')
  if (security === undefined && !isLoopback(bind)) {
    const reason = 'otherwise every visitor could join the cluster'
    const remedy = 'set network, or bind to 127.0.0.1 behind a proxy'
    throw complain(`needs network or tls on a port for other machines, got bind ${bind}: ${reason}; `, remedy)
  }
  if (security instanceof Certificates && server instanceof TLSServer) {
    const remedy = 'use network instead, or an http.Server behind a proxy that ends TLS'
    throw complain('must be an http.Server with tls, got an https.Server: its clients look like peers; ', remedy)
  }
  return server
}

function checkHTTP(options: OptionReader, address: string, isShared: boolean): HTTPSettings | undefined {
  const value = options.value('http') ?? false
  if (value === false) return undefined
  const names = [
    'path', 'token', 'private', 'hosts', 'maxBodyBytes', 'legacy', 'processMetrics',
  ] satisfies (keyof HTTPOptions)[]
  const read = new OptionReader(value === true ? {} : value, names, 'http.')
  // a token from a file may end in a line break
  const token = read.text('token')?.trim()
  if (token !== undefined && (token.length < secretLengthMin.token || /[^\x21-\x7e]/.test(token))) {
    const allowed = `${secretLengthMin.token} characters or more without spaces`
    throw new TelepathineError('ERR_OPTION', `option http.token must have ${allowed}, got ${token.length}`)
  }
  const path = (read.text('path') ?? '').replace(/\/$/, '')
  if (!/^(\/[\w.~-]+)*$/.test(path) || /\/\.\.?(\/|$)/.test(path)) {
    throw refuse('option http.path', path, 'a path of letters, digits, hyphens and dots, such as /cluster')
  }
  if (isShared && path === '') {
    const rule = 'option http.path must be set with the option server, which answers all other paths'
    throw new TelepathineError('ERR_OPTION', `${rule}: for example http: { path: '/cluster' }`)
  }
  const pages = read.texts('hosts').map(parseHost)
  return Object.freeze({
    path,
    token,
    private: read.flag('private', isShared),
    hosts: [address, ...pages],
    pages,
    maxBodyBytes: read.whole('maxBodyBytes', 1_024, 2 ** 30, 1 << 20),
    legacy: read.flag('legacy', false),
    processMetrics: read.flag('processMetrics', false),
  })
}

/**
 * Checks the options of `say`.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkSayOptions(options: SayOptions): Required<SayOptions> {
  const names = ['durationMS', 'buffer', 'newcomers'] satisfies (keyof SayOptions)[]
  const read = new OptionReader(options, names, '')
  const durationMS = checkDuration('option durationMS', options.durationMS ?? eventDurationMs, 'ERR_OPTION')
  return { durationMS, buffer: read.flag('buffer', false), newcomers: read.flag('newcomers', true) }
}

function encodeMetadata(metadata: unknown): Uint8Array {
  if (metadata === undefined) return defaultConfig.metadata
  return Uint8Array.from(encodeValue(metadata, metadataBytesMax))
}

/**
 * The default of `bind`: the address if this machine has it, otherwise all interfaces. A host name may resolve to IPv4
 * and IPv6, and a socket bound to `::` accepts both.
 */
function bindFor(address: string): string {
  if (isLoopback(address)) return address
  const own = Object.values(networkInterfaces()).flatMap((entries) => entries ?? [])
  if (own.some((entry) => parseHost(entry.address.replace(/%.*/, '')) === address)) return address
  return familyOf(address) === 4 ? '0.0.0.0' : '::'
}

/** Whether a canonical host means all addresses of a machine. */
export function isUnspecified(host: string): boolean {
  return host === '0.0.0.0' || host === '::'
}

/** Reads options of a given type, and throws an error for invalid ones. */
class OptionReader {
  readonly #options: Readonly<Record<string, unknown>>
  readonly #prefix: string

  constructor(options: unknown, names: readonly string[], prefix: string) {
    if (typeof options !== 'object' || options === null || Array.isArray(options)) {
      throw refuse(prefix === '' ? 'options' : `option ${prefix.slice(0, -1)}`, options, 'an object')
    }
    this.#options = options as Record<string, unknown>
    this.#prefix = prefix
    for (const name of Object.keys(options)) {
      if (names.includes(name)) continue
      const near = names.reduce((best, other) => (distance(name, other) < distance(name, best) ? other : best))
      throw new TelepathineError('ERR_OPTION', `unknown option ${prefix}${name}: the nearest known is ${prefix}${near}`)
    }
  }

  value(name: string): unknown {
    return this.#options[name]
  }

  number(name: string, min: number, max: number, otherwise: number): number {
    const value = this.#options[name]
    if (value === undefined) return otherwise
    if (typeof value === 'number' && value >= min && value <= max) return value
    throw this.#refuse(name, `a number from ${min} to ${max}`)
  }

  whole(name: string, min: number, max: number, otherwise: number): number {
    const value = this.number(name, min, max, otherwise)
    if (Number.isInteger(value)) return value
    throw this.#refuse(name, `an integer from ${min} to ${max}`)
  }

  flag(name: string, otherwise: boolean): boolean {
    const value = this.#options[name] ?? otherwise
    if (typeof value === 'boolean') return value
    throw this.#refuse(name, 'true or false')
  }

  text(name: string, lengthMax = 4_096): string | undefined {
    const value = this.#options[name]
    if (value === undefined) return undefined
    if (typeof value === 'string' && value.length > 0 && value.length <= lengthMax) return value
    throw this.#refuse(name, `a string of 1 to ${lengthMax} characters`)
  }

  texts(name: string): readonly string[] {
    const value = this.#options[name] ?? []
    if (Array.isArray(value) && value.every((item) => typeof item === 'string')) return value
    throw this.#refuse(name, 'a list of strings')
  }

  oneOf<T extends string>(name: string, allowed: readonly T[], otherwise: T): T {
    const value = this.#options[name] ?? otherwise
    const found = allowed.find((item) => item === value)
    if (found === undefined) throw this.#refuse(name, allowed.join(', '))
    return found
  }

  table(name: string): Readonly<Record<string, string>> {
    const value = this.#options[name] ?? {}
    if (typeof value === 'object' && Object.values(value).every((to) => typeof to === 'string')) {
      return Object.freeze({ ...(value as Record<string, string>) })
    }
    throw this.#refuse(name, 'an object that maps host to host or host:port to host:port')
  }

  phi(): OptionReader {
    const value = this.#options['phi'] ?? {}
    const names = ['threshold', 'acceptablePauseMS', 'minDeviationMS'] satisfies (keyof PhiOptions)[]
    return new OptionReader(typeof value === 'number' ? { threshold: value } : value, names, 'phi.')
  }

  withMethods<T>(name: string, value: T | undefined, methods: readonly string[]): T | undefined {
    if (value === undefined) return undefined
    const object = value as Record<string, unknown> | null
    if (object && methods.every((method) => typeof object[method] === 'function')) return value
    throw this.#refuse(name, `an object with the methods ${methods.join(', ')}`)
  }

  #refuse(name: string, allowed: string): TelepathineError {
    return refuse(`option ${this.#prefix}${name}`, this.#options[name], allowed)
  }
}

/** How many letters must be changed, added or taken out to make one word of the other (Levenshtein), capitals aside. */
function distance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, j) => j)
  for (let i = 1; i <= a.length; i++) {
    const above = row
    row = [i]
    for (let j = 1; j <= b.length; j++) {
      const same = a[i - 1]?.toLowerCase() === b[j - 1]?.toLowerCase()
      row[j] = Math.min((above[j - 1] ?? 0) + (same ? 0 : 1), (above[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1)
    }
  }
  return row[b.length] ?? 0
}
