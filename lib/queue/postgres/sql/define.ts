/**
 * Constants and helpers shared by all parts of the schema. All logic is in SQL functions, so that one statement can do
 * many things, and the server caches their plans even though connections are stateless. `@` stands for the schema, and
 * `#` for the version suffix of a function's name. `../schema.ts` explains how to change the functions.
 *
 * To avoid deadlocks, a function waits for row locks only in this order: its row in `fences`, its row in `processes`,
 * the `sweep` counter, new jobs with idempotency keys by token, held jobs by token, rows in `shares`, and the
 * `lock token` counter. It skips any other row that is locked. A user's transaction can keep a `dedupe` ID and its
 * waiting job locked for a long time.
 */

/** A process that has not renewed its lease for this long loses its jobs and locks. */
export const leaseMs = 10_000
/** Maximum number of rows that one step of a SQL function processes, such as the jobs that it claims or promotes. */
export const maxRows = 1_000
/** Maximum number of rows that one step of an SQL function can scan when it only needs to compare or count them. */
export const maxScannedRows = 10_000
/**
 * A statement stops returning jobs, outcomes or values after this many bytes, so that it finishes within its timeout on
 * a slow link.
 */
export const maxResultBytes = 1 << 20
/**
 * Maximum encoded size of each list of arguments in a statement, in bytes. A single item can exceed it, and if several
 * key-value stores share a statement, it applies to each store separately. The limit is needed because the time to
 * upload arguments counts toward the server's `statement_timeout`.
 */
export const maxArgumentBytes = 1 << 19
/**
 * The estimated cost of processing one job dependency (a row in `links`), expressed in bytes of job data. It is used to
 * limit the size of a statement.
 */
export const linkCostBytes = 400
/** Maximum number of dependency links that one step of an SQL function handles before it stops processing jobs. */
export const maxLinks = Math.floor(maxResultBytes / linkCostBytes)

/**
 * A sentinel expiration time that marks a deduplicated job as waiting for the running job with the same ID; see
 * `deduping.ts`. A job with the `after` option never has this value.
 */
export const successorExpiryMs = Number.MAX_SAFE_INTEGER

/**
 * Settings that apply for the duration of each SQL function. They leave the query planner only one possible plan for
 * each query. The planner's statistics are unreliable, because a queue can be empty one minute and contain a million
 * jobs the next.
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

/**
 * Defines an SQL function that the engine calls. It takes JSON arguments and an optional blob, and returns JSON rows.
 */
export function defineEntryPoint(name: string, body: string): string {
  return `
create function @.${name}#(args jsonb, payload bytea) returns setof json language plpgsql
${functionSettings.map((setting) => `set ${setting}`).join('\n')}
as $$${body}$$;
`
}

/**
 * Ends a procedure. A response of more than 16 KiB might not fit in the socket's buffers, so it is sent after a commit
 * and with a timeout. Otherwise, a client that stopped reading would keep its snapshot and its locks.
 */
export const respondSql = `if octet_length(it) > 16384 then
    commit;
    perform set_config('tcp_user_timeout', '${leaseMs}', true);
  end if;`

/** Defines a procedure that writes. It commits without waiting for the client, and then sends the text `it`. */
export function defineProcedure(signature: string, variables: string, body: string): string {
  return `
create procedure @.${signature.replace('(', '#(').replace(/\)$/, ', inout it text)')} language plpgsql as $$
declare
  unused text; -- an assignment is cheaper than perform
  ${variables}
begin
  if current_setting('transaction_isolation') <> 'read committed' then
    commit;
    set transaction isolation level read committed;
  end if;${body}
  -- only a warning shows that the wait for a standby was cancelled
  unused := set_config('client_min_messages', 'warning', true);
  commit;
  ${respondSql}
end$$;
`
}

/** Defines an SQL function that only other SQL functions call. */
export function defineHelper(signature: string, result: string, body: string): string {
  return `
create function @.${signature.replace('(', '#(')} returns ${result} language plpgsql as $$${body}$$;
`
}

/** The SQL expression for the server's current Unix time, in ms. `extract` would use the slow `numeric` type. */
export const nowMs = "(date_part('epoch', clock_timestamp()) * 1000)::bigint"

/**
 * Returns an SQL condition on the state of a job that is looked up by token. Appending an empty string stops the
 * planner from using the indexes on state.
 */
export function stateIn(...states: readonly string[]): string {
  return `state || '' in (${states.map((state) => `'${state}'`).join(', ')})`
}

/** Returns the SQL for a process or holder ID with other last digits; see `../holders.ts`. */
export function holderOf(id: string, digits: string): string {
  return `(left(${id}::text, -4) || '${digits}')::uuid`
}

/** Returns an SQL condition that is true if a row's `holder` column belongs to the process with this ID. */
export function isHeldBy(process: string): string {
  return `holder between ${process} and ${holderOf(process, 'ffff')}`
}

/**
 * Returns an SQL condition that is true if the JSON arguments contain a field. It avoids the `?` operator, which
 * migration tools mistake for a placeholder.
 */
export function hasArg(field: string): string {
  return `(args->'${field}' is not null)`
}

/**
 * Returns the SQL for the last row of a page, which contains the arguments for the next call. `changes` lists the names
 * and values of the arguments that differ.
 */
export function nextPage(changes: string): string {
  return `json_build_object('next', args || jsonb_build_object(${changes}))`
}
