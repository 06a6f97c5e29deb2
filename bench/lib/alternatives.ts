import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { benchDir } from './directories.js'

/**
 * A system to compare with. It consists of npm packages, which are only installed in `bench/rivals`, and optionally an
 * executable.
 */
export interface Alternative {
  readonly title: string
  readonly packages: readonly string[]
  /** The executable's name, the argument that prints its version, and its Debian package. */
  readonly program?: { readonly name: string; readonly version: string; readonly from: string }
  /** Describes the settings that differ from the system's defaults, and other details. */
  readonly how?: string
}

const natsServer = { name: 'nats-server', version: '--version', from: 'nats-server' }
const redisServer = { name: 'redis-server', version: '--version', from: 'redis-server' }

/** All systems that telepathine is compared with, in the order of their columns in result tables. */
export const alternatives = {
  original: {
    title: 'telepathine 0.3.3',
    packages: ['telepathine'],
    how: 'gossip and heartbeat interval 200 ms, where its defaults are 2,500 and 2,500',
  },
  moleculerTcp: {
    title: 'Moleculer TCP',
    packages: ['moleculer'],
    how: 'every node is given all addresses, and UDP discovery is off',
  },
  moleculerNats: { title: 'Moleculer NATS', packages: ['moleculer', 'nats'], program: natsServer },
  nats: { title: 'NATS', packages: ['@nats-io/transport-node'], program: natsServer, how: 'core NATS, one server' },
  redis: {
    title: 'Redis (no persistence)',
    packages: ['ioredis'],
    program: redisServer,
    how: 'one server; ioredis uses automatic pipelining, except at concurrency 1',
  },
  redisOnDisk: {
    title: 'Redis (fsync always)',
    packages: ['ioredis'],
    program: redisServer,
    how: '`appendfsync always`, so every write is on disk before it is acknowledged',
  },
  redisAof: {
    title: 'Redis with AOF',
    packages: ['ioredis'],
    program: redisServer,
    how: '`appendfsync everysec`: the append-only file is synced once per second',
  },
  redisAdapter: {
    title: 'Redis adapter',
    packages: ['@socket.io/redis-adapter', 'redis'],
    program: redisServer,
    how: 'for Socket.IO; one server without persistence; no command timeout',
  },
  bullmq: {
    title: 'BullMQ',
    packages: ['bullmq', 'ioredis'],
    program: redisServer,
    how: 'Redis without persistence',
  },
  bullmqPostgres: {
    title: 'BullMQ on PostgreSQL',
    packages: ['bullmq', 'pg'],
    how: 'concurrency 256, with 25 connections per process',
  },
  pgBoss: {
    title: 'pg-boss',
    packages: ['pg-boss'],
    how: 'with `LISTEN`; two workers that continuously fetch batches of 256, with 25 connections per process',
  },
  pgBossGroups: {
    title: 'pg-boss with groups',
    packages: ['pg-boss'],
    how:
      '`groupConcurrency`, `LISTEN`/`NOTIFY`, `burstWhenBatchFull`, the shortest polling interval (0.5 s) and 25 ' +
      'connections per process, with maintenance turned off. For latency, 8 workers fetch one job each. For ' +
      'throughput, 2 workers fetch batches of 128, which was at least as fast as batches of 16, 64 or 256',
  },
  smallBacklog: {
    title: '10,000 waiting jobs',
    packages: [],
    how: 'telepathine itself, with the same settings and a smaller backlog',
  },
  graphile: {
    title: 'Graphile Worker',
    packages: ['graphile-worker'],
    how: 'configured as in its performance guide: concurrency 24, a local queue of 500, and batched completions',
  },
  keyvPostgres: {
    title: '@keyv/postgres',
    packages: ['@keyv/postgres', 'keyv'],
    how: 'the default of 10 connections per process',
  },
  pgSessions: {
    title: 'connect-pg-simple',
    packages: ['connect-pg-simple'],
    how: 'default settings',
  },
  pgSessionsUntouched: {
    title: 'connect-pg-simple (`disableTouch`)',
    packages: ['connect-pg-simple'],
    how: 'read-only requests do not renew the session',
  },
  ws: { title: 'ws', packages: ['ws'], how: 'a reference point: a small package that many servers load' },
  tcp: {
    title: 'Raw TCP',
    packages: [],
    how: 'a single `node:net` connection, which shows the capacity of the link',
  },
  tcpBrotli: {
    title: 'Raw TCP with Brotli',
    packages: [],
    how: 'a single `node:net` connection; each 16 KiB chunk is compressed separately by `node:zlib`, at quality 1',
  },
  serf: {
    title: 'Serf',
    packages: [],
    program: { name: 'serf', version: 'version', from: 'serf' },
    how:
      'the default `lan` profile (with `local`, agents that join together can miss each other for 15 s), ' +
      "controlled over RPC. Debian's 0.9.4 package reports its version as 0.8.2-dev",
  },
} as const satisfies Record<string, Alternative>

/** The key of an alternative. */
export type AlternativeName = keyof typeof alternatives

/** The keys of all alternatives, in the order of their columns in result tables. */
export const alternativeNames = Object.keys(alternatives) as AlternativeName[]

const dir = join(benchDir, 'rivals')
const load = createRequire(join(dir, 'package.json'))

/** Loads one of an alternative's packages. `T` describes the subset of its API that the caller uses. */
export const requireAlternative = <T>(name: string): T => load(name) as T

/** Returns the dependency versions in `bench/rivals/package.json`, by package name. */
function requiredVersions(): Record<string, string> {
  const manifest = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as {
    dependencies: Record<string, string>
  }
  return manifest.dependencies
}

function installedVersion(name: string): string | undefined {
  const file = join(dir, 'node_modules', name, 'package.json')
  return existsSync(file) ? (JSON.parse(readFileSync(file, 'utf8')) as { version: string }).version : undefined
}

/** Installs the packages in `bench/rivals/package.json`, unless they are already installed. */
export function installAlternatives(): void {
  if (Object.entries(requiredVersions()).every(([name, version]) => installedVersion(name) === version)) return
  // `npm ci` would fail, because the lock file only has the optional packages for one platform.
  const { status, stderr } = spawnSync('npm', ['install', '--ignore-scripts', '--no-audit', '--no-fund', '--no-save'], {
    cwd: dir,
    encoding: 'utf8',
  })
  if (status !== 0) throw new Error(`bench/rivals could not be installed: ${stderr}`)
}

/** Either the versions of an alternative's packages and executable, or what is missing and how to install it. */
export type Availability = { readonly versions: string } | { readonly missing: string }

const availabilityCache = new Map<AlternativeName, Availability>()

/** Checks whether an alternative can be measured on this machine. The result is cached. */
export function getAvailability(name: AlternativeName): Availability {
  const known = availabilityCache.get(name)
  if (known !== undefined) return known
  const availability = checkAvailability(alternatives[name])
  availabilityCache.set(name, availability)
  return availability
}

function checkAvailability({ packages, program }: Alternative): Availability {
  const versions: string[] = []
  for (const each of packages) {
    const version = installedVersion(each)
    if (version === undefined) return { missing: `the package ${each} is missing: npm install --prefix bench/rivals` }
    versions.push(`${each} ${version}`)
  }
  if (program !== undefined) {
    const { status, stdout, stderr } = spawnSync(program.name, [program.version], { encoding: 'utf8' })
    if (status !== 0) return { missing: `${program.name} is missing: apt-get install ${program.from}` }
    const version = /\bv?=?v?(\d+\.\d+\.\d+[\w.-]*)/.exec(`${stdout}${stderr}`)?.[1] ?? 'unknown'
    versions.push(`${program.name} ${version}`)
  }
  return { versions: versions.join(', ') }
}
