/**
 * What the parts of the schema share. All logic is in functions, so that one statement does many steps, and the server
 * keeps their plans although the connection has no state. `@` stands for the schema, and `#` for the version at the end
 * of a function's name. `../schema.ts` has the rules for changing them.
 *
 * To avoid deadlocks, a function waits for rows only in this order: a fence, its process, the counter `sweep`, new keys
 * by token, held jobs by token, the counter `lock token`. It skips all other rows that are locked.
 * A user's transaction may lock an id of `dedupe` and its waiting job for long.
 */

/** A process that has not renewed its lease for this long loses its jobs and locks. */
export const leaseMs = 10_000
/** Most rows that one part of a statement handles. */
export const maxRows = 1_000
/** Most rows that one part of a statement only compares or counts. */
export const maxScannedRows = 10_000
/**
 * A statement returns no further jobs, outcomes or values after this many bytes, so that it meets its time limit on a
 * slow link.
 */
export const maxResultBytes = 1 << 20
/**
 * Most bytes, as they travel, of one kind of argument; only a single item may have more. The server counts the upload
 * of arguments against its `statement_timeout`.
 */
export const maxArgumentBytes = 1 << 19
/** A link to a predecessor costs the server about as much as this many bytes of a job. */
export const linkCostBytes = 400
/** One part of a statement takes no further job once it has handled this many links. */
export const maxLinks = Math.floor(maxResultBytes / linkCostBytes)

/** The expiry of a successor's wait; see `deduping.ts`. No job with `after` has it. */
export const successorExpiryMs = Number.MAX_SAFE_INTEGER

/**
 * A queue is empty one minute and has a million jobs the next, so statistics mislead the planner. These settings leave
 * it one plan for each query. They last until the function returns.
 */
const functionSettings = [
  'search_path = @, pg_temp',
  "lock_timeout = '3s'",
  'bytea_output = hex',
  'plan_cache_mode = force_generic_plan',
  ...['jit', 'enable_seqscan', 'enable_bitmapscan', 'enable_sort', 'enable_incremental_sort'].map(
    (it) => `${it} = off`,
  ),
]

/** A function that the engine calls. It takes JSON and perhaps a blob, and returns rows of JSON. */
export function defineEntryPoint(name: string, body: string): string {
  return `
create function @.${name}#(args jsonb, payload bytea) returns setof json language plpgsql
${functionSettings.map((setting) => `set ${setting}`).join('\n')}
as $$${body}$$;
`
}

/** A function that other functions call. */
export function defineHelper(signature: string, result: string, body: string): string {
  return `
create function @.${signature.replace('(', '#(')} returns ${result} language plpgsql as $$${body}$$;
`
}

/** The server's clock in unix milliseconds. */
export const nowMsSql = '(extract(epoch from clock_timestamp()) * 1000)::bigint'

/** Tests the state of a job that is found by its token. The empty text keeps the planner off the indexes by state. */
export function stateIn(...states: readonly string[]): string {
  return `state || '' in (${states.map((state) => `'${state}'`).join(', ')})`
}

/** Whether `holder` belongs to the process with this id; see `../holders.ts`. */
export function isHeldBy(process: string): string {
  return `holder between ${process} and (left(${process}::text, -4) || 'ffff')::uuid`
}

/** Whether the arguments have a field. Avoids the operator `?`, which migration tools mistake for a placeholder. */
export function hasArg(field: string): string {
  return `(args->'${field}' is not null)`
}

/** Whether the caller continues after a {@link nextPage}. Release 1.2.0 does not, and gets all rows at once. */
export const isPaged = hasArg('is_paged')

/** The last row of a page: the arguments of the next call, which differ by these pairs of name and value. */
export function nextPage(changes: string): string {
  return `json_build_object('next', args || jsonb_build_object(${changes}))`
}
