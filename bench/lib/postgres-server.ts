import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import pg from 'pg'
import { freePorts } from './peers.js'
import { until } from './time.js'

/** A private PostgreSQL server with default durability settings. It counts statements in `pg_stat_statements`. */
export interface PostgresServer {
  readonly url: string
  /** Creates an empty database, and resolves with its URL. */
  createDatabase(): Promise<string>
  end(): Promise<void>
}

/** Runs one statement on a new connection, and resolves with the first row. */
export async function queryOne(
  url: string,
  text: string,
  values: string[] = [],
): Promise<Record<string, string> | undefined> {
  const client = new pg.Client(url)
  await client.connect()
  const { rows } = await client.query<Record<string, string>>(text, values).finally(() => client.end())
  return rows[0]
}

/**
 * Starts a server using the binaries on the `PATH` or, failing that, Debian's. If this process is root, they run as the
 * `postgres` user.
 */
export async function startPostgres(): Promise<PostgresServer> {
  const debian = '/usr/lib/postgresql'
  const versions = existsSync(debian) ? readdirSync(debian).map((version) => join(debian, version, 'bin')) : []
  const path = [process.env['PATH'], ...versions.toReversed()].join(delimiter)
  const dir = mkdtempSync(join(tmpdir(), 'bench-postgres-'))
  const [uid = 0, gid = 0] =
    process.getuid?.() === 0 ? ['-u', '-g'].map((flag) => Number(execFileSync('id', [flag, 'postgres']))) : []
  if (uid > 0) chownSync(dir, uid, gid)
  const options = { cwd: dir, env: { PATH: path }, stdio: 'ignore', ...(uid > 0 && { uid, gid }) } as const
  execFileSync('initdb', ['-D', dir, '-U', 'bench', '-A', 'trust', '-E', 'UTF8', '--no-locale', '--no-sync'], options)
  const [port = 0] = await freePorts(1)
  const settings = ['--max_connections=300', '--shared_preload_libraries=pg_stat_statements']
  const child = spawn('postgres', ['-D', dir, '-h', '127.0.0.1', '-p', `${port}`, '-k', dir, ...settings], options)
  process.on('exit', () => {
    child.kill('SIGQUIT')
    rmSync(dir, { recursive: true, force: true, maxRetries: 10 })
  })
  const urlOf = (database: string): string => `postgres://bench@127.0.0.1:${port}/${database}`
  const url = urlOf('postgres')
  const isUp = (): Promise<boolean> => queryOne(url, 'SELECT 1').then(Boolean, () => false)
  await until('PostgreSQL accepts connections', isUp, 60_000)
  await queryOne(url, 'CREATE EXTENSION pg_stat_statements')
  let databases = 0
  return {
    url,
    async createDatabase() {
      const name = `bench${++databases}`
      await queryOne(url, `CREATE DATABASE ${name}`)
      return urlOf(name)
    },
    async end() {
      child.kill('SIGQUIT')
      await once(child, 'exit')
    },
  }
}
