/** Reads a job by its token, and lists the newest dead letters and outcomes. */
import { type FoundJob, maxHistoryScan, type JobPage } from '../engine.js'
import type { SqlClient } from './database.js'
import { byteaLiteral, selectJSON } from './select.js'
import { errorBlobId } from './sql/blobs.js'
import { maxResultBytes, maxRows } from './sql/define.js'
import { hexToBytes, type Hex, hexToString } from './wire.js'

const jobStateBySqlState = {
  ready: 'waiting',
  delayed: 'delayed',
  blocked: 'delayed',
  held: 'running',
  dead: 'dead',
  done: 'finished',
  failed: 'finished',
} as const

type FoundRow = [
  token: string,
  state: keyof typeof jobStateBySqlState,
  service: Hex,
  attempts: number,
  due: number,
  bytes: Hex | null,
  outcome: Hex | null,
]

export class JobLookups {
  readonly #sql: SqlClient
  readonly #keepMs: number

  constructor(sql: SqlClient, keepMs: number) {
    this.#sql = sql
    this.#keepMs = keepMs
  }

  async find(token: string): Promise<FoundJob | undefined> {
    return (await this.#readJobs([token]))[0]
  }

  /**
   * Resolves to the outcomes for these tokens, in order. If they exceed the size limit of a statement, only the first
   * ones are returned.
   */
  async outcomes(tokens: readonly string[]): Promise<(Uint8Array | undefined)[]> {
    const query = `select json_build_array(outcome) from (
        select at, outcome,
          sum(length(outcome)) over (order by at rows unbounded preceding exclude current row) as earlier
        from ${tokenRowsSql(tokens)} with ordinality given(wanted, at)
          left join lateral (select outcome from @.jobs where token = wanted limit 1) job on true) sized
      where coalesce(earlier, 0) < ${maxResultBytes} order by at`
    const rows = await selectJSON<[Hex | null]>(this.#sql, 'outcomes', query)
    return rows.map(([outcome]) => (outcome === null ? undefined : hexToBytes(outcome)))
  }

  async newestDead(service: string, limit: number, from: string | undefined): Promise<JobPage> {
    const query = `select json_build_array(token, id::text, length(bytes) + length(outcome)) from @.jobs
      where state = 'dead' and service = ${byteaLiteral(service)} and id < ${parseCursor(from)[0]} order by id desc`
    return (await this.#readPage(query, 'dead', limit)) as JobPage
  }

  /**
   * Lists the newest finished jobs with a job name. Outcomes are indexed only by expiration time, so this reads the
   * newest `maxHistoryScan` outcomes of all job names and filters them.
   */
  newestFinished(service: string, limit: number, from: string | undefined): Promise<JobPage<FoundJob>> {
    const query = `select json_build_array(token, due || '-' || id, size) from (
        select token, service, due, id, length(outcome) as size from @.jobs
        where state in ('done', 'failed') order by due desc limit ${maxHistoryScan}) newest
      where service = ${byteaLiteral(service)} and (due, id) < (${parseCursor(from).join()}) order by due desc, id desc`
    return this.#readPage(query, 'finished', limit)
  }

  /** Reads a page of jobs. It lists their tokens first, so that large jobs can be fetched in several statements. */
  async #readPage(query: string, state: FoundJob['state'], limit: number): Promise<JobPage<FoundJob>> {
    type Row = [token: string, position: string, size: number]
    const rows = await selectJSON<Row>(this.#sql, 'list', `${query} limit ${limit + 1}`)
    const listed = rows.slice(0, limit)
    const jobs: FoundJob[] = []
    const tokens: string[] = []
    let bytes = 0
    for (const [at, [token, , size]] of listed.entries()) {
      tokens.push(token)
      bytes += size
      if (bytes < maxResultBytes && tokens.length < maxRows && at < listed.length - 1) continue
      jobs.push(...(await this.#readJobs(tokens.splice(0))).filter((job) => job.state === state))
      bytes = 0
    }
    return { jobs, next: rows.length > limit ? listed.at(-1)?.[1] : undefined }
  }

  async lastError(token: string): Promise<Uint8Array | undefined> {
    const query = `select json_build_array((select bytes from @.blobs
      where id = (select ${errorBlobId('jobs.id')} from @.jobs where token = wanted)))
      from ${tokenRowsSql([token])} wanted`
    const [[error] = [null]] = await selectJSON<[Hex | null]>(this.#sql, 'find', query)
    return error === null ? undefined : hexToBytes(error)
  }

  /** Reads the jobs with these tokens in the given order, and omits any that don't exist. */
  async #readJobs(tokens: readonly string[]): Promise<FoundJob[]> {
    const query = `select coalesce(
        (select json_build_array(token, state, service, attempt - (state <> 'held' or is_parked)::integer, due, bytes,
          outcome) from @.jobs where token = wanted),
        (select json_build_array(token, case when due is null and predecessors is null then 'ready' else 'delayed' end,
          service, 0, coalesce(due, 0), bytes, null) from @.inbox where token = wanted limit 1))
      from ${tokenRowsSql(tokens)} wanted`
    const rows = await selectJSON<FoundRow | null>(this.#sql, 'find', query)
    return rows.filter((row) => row !== null).map((row) => this.#toFoundJob(row))
  }

  #toFoundJob([token, stored, service, attempts, due, bytes, outcome]: FoundRow): FoundJob {
    const state = jobStateBySqlState[stored]
    return {
      token,
      state,
      service: hexToString(service),
      dueAt: stored === 'delayed' && due > 0 ? due : undefined,
      ...(bytes !== null && { bytes: hexToBytes(bytes) }),
      ...(outcome === null ? { attempts } : { outcome: hexToBytes(outcome) }),
      ...(state === 'finished' && { finishedAt: due - this.#keepMs }),
    }
  }
}

function tokenRowsSql(tokens: readonly string[]): string {
  return `json_array_elements_text(convert_from(${byteaLiteral(JSON.stringify(tokens))}, 'utf8')::json)`
}

/**
 * Parses a page's `next` cursor. Without a cursor, it returns the highest possible position, so that the listing starts
 * at the newest job.
 */
function parseCursor(from: string | undefined): [bigint, bigint] {
  const [first = 2n ** 63n - 1n, second = 0n] = from?.split('-').map(BigInt) ?? []
  return [first, second]
}
