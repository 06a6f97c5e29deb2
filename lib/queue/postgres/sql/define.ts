/**
 * What the parts of the schema share. All logic is in functions, so that one statement does many steps, and the server
 * keeps their plans although the connection has no state. `@.` stands for the schema.
 *
 * To avoid deadlocks, a function waits for rows only in this order: its process, the counter `sweep`, new keys by
 * token, held jobs by token, the counter `lock token`. It skips all other rows that are locked.
 */

/** A process that has not renewed its lease for this long loses its jobs and locks. */
export const leaseMs = 10_000
/** Most rows that one part of a statement handles. */
export const rowsMax = 1_000
/** A statement returns no further jobs, outcomes or values after this many bytes, so a slow link is in time. */
export const bytesMax = 1 << 20

/**
 * A queue is empty one minute and has a million jobs the next, so statistics mislead the planner. These settings leave
 * it one plan for each query. They last until the function returns.
 */
const settings = [
  'search_path = @, pg_temp',
  "lock_timeout = '3s'",
  'bytea_output = hex',
  'plan_cache_mode = force_generic_plan',
  ...['jit', 'enable_seqscan', 'enable_bitmapscan', 'enable_sort', 'enable_incremental_sort'].map(
    (it) => `${it} = off`,
  ),
]

/** A function that the engine calls. It takes JSON and perhaps a blob, and returns rows of JSON. */
export function entry(name: string, body: string): string {
  return `
create function @.${name}(args jsonb, payload bytea) returns setof json language plpgsql
${settings.map((setting) => `set ${setting}`).join('\n')}
as $$${body}$$;
`
}

/** A function that other functions call. */
export function helper(signature: string, result: string, body: string): string {
  return `
create function @.${signature} returns ${result} language plpgsql as $$${body}$$;
`
}

/** The server's clock in unix milliseconds. */
export const clock = '(extract(epoch from clock_timestamp()) * 1000)::bigint'

/** Tests the state of a job that is found by its token. The empty text keeps the planner off the indexes by state. */
export function isIn(...states: readonly string[]): string {
  return `state || '' in (${states.map((state) => `'${state}'`).join(', ')})`
}
