/**
 * The part of the migration that removes the functions of versions 1 to 5. They don't maintain the `grouped` table, so
 * none of them may run after an upgrade.
 */

/** Version 1 has no suffix. */
const unsupportedSuffixes = ['_2', '_3', '_4', '_5']

/** Splits a list of signatures. A name without arguments stands for an entry point. */
function signatures(list: string): string[] {
  return list.split(/\s+/).map((it) => (it.includes('(') ? it : `${it}(jsonb,bytea)`))
}

/**
 * The functions of earlier versions are listed with their exact signatures, because users can keep their own functions
 * in the schema. Releases 1.2.0 to 1.9.0 all created the version 1 entry points, but only 1.2.0 created the helpers.
 */
const v1EntryPoints = signatures(`abort blob depths evict has list peers put_blob read read_group record_changes refund
  replace revive rules set_rule stage step`)
const v1Helpers = signatures(`take(uuid,jsonb,bigint) admit(@.inbox[],bigint) change(uuid,jsonb,bigint,bigint)
  empty_inbox() follow_nudges(bigint) forget(text[]) lock(uuid,bigint[],jsonb,bigint) nudge(text[]) parse(jsonb,bigint)
  promote(text[],bigint) readiness(text) reconcile(uuid,text[]) sweep(bigint)`)
const suffixedFunctions = [
  ...v1EntryPoints,
  ...signatures(`abort_some empty_inbox page_items place renew use_items admit(@.inbox[],@.inbox[],boolean,bigint)
  block_refusal() call(text,text,bytea,text) change(uuid,jsonb,bigint,bigint) dedupe(jsonb,boolean,bigint)
  dedupe_some(jsonb,bigint) enqueue(text,bytea,text) examine(text,boolean) expire_blob(text) find_head(bytea,bigint[])
  follow_nudges(bigint) forget(text[],integer,bigint) let_go(text[]) link(@.inbox,bigint)
  lock(uuid,bigint[],jsonb,bigint) nudge(text[]) parse(jsonb,bigint) promote(text[],boolean,bigint) raise_serials()
  reconcile(uuid,uuid,text[]) release(text[],text[],bigint) restore() sweep(bigint) sweep_blobs(bigint)
  sweep_ids(bigint) sweep_items(bigint) take(uuid,uuid,jsonb,bigint) take(uuid,uuid,jsonb,boolean,bigint)
  try_insert_ids(text[]) unstage() unstage_tokens(text[]) write_blob(text,jsonb,bytea,bigint)`),
]

const arraySql = (items: readonly string[]): string => `array[\n    '${items.join("',\n    '")}']`

const findOutdatedSql = `
outdated := array(select to_regprocedure('@.' || signature) from (
  select unnest(${arraySql(v1EntryPoints)})
  union all select unnest(${arraySql(v1Helpers)})
  where to_regprocedure('@.${v1Helpers[0]}') is not null
  union all select replace(signature, '(', suffix || '(') from unnest(${arraySql(suffixedFunctions)}) signature,
    unnest(${arraySql(unsupportedSuffixes)}) suffix
) listed(signature));
`

/** The body of a function that only tells an old process what to do. */
const rejectionBody = `language plpgsql as $$begin
  raise using message = 'the schema @ no longer has the functions that this process calls: '
    || 'restart it with telepathine 2.0.0 or later';
end$$`

/**
 * Drops the outdated functions. If a user's object, such as a view, depends on one, that function is disabled instead.
 * The catalog is checked first, because even a `drop` that fails would wait for a lock on the dependent object.
 */
const dropOutdatedSql = `
for routine in select oid, proname, prokind from pg_catalog.pg_proc where oid = any(outdated) loop
  if exists(select from pg_catalog.pg_depend
    where refclassid = 'pg_catalog.pg_proc'::regclass and refobjid = routine.oid)
  then
    execute 'create or replace ' || case routine.prokind when 'p' then 'procedure' else 'function' end
      || ' @.' || quote_ident(routine.proname) || '(' || pg_get_function_arguments(routine.oid) || ')'
      || coalesce(' returns ' || pg_get_function_result(routine.oid), '') || ' ' || rejection;
  else
    execute 'drop routine ' || routine.oid::regprocedure;
  end if;
end loop;
`

/**
 * The first routines that a process of an unsupported version calls. Without its `call` procedure, such a process would
 * treat the schema as outdated, and install its own functions again.
 */
const rejectedRoutines = [
  'function @.step(args jsonb, payload bytea) returns setof json',
  ...unsupportedSuffixes.flatMap((suffix) => [
    `procedure @.call${suffix}(name text, args text, payload bytea, inout it text)`,
    `procedure @.enqueue${suffix}(args text, payload bytea, inout it text)`,
    `function @.place${suffix}(args jsonb, payload bytea) returns setof json`,
  ]),
]

/**
 * Runs in the migration after the current functions are created. It locks no table, and doesn't wait for running
 * statements.
 */
export const replaceOldFunctionsSql = `
declare
  outdated oid[];
  routine record;
  rejection text := $rejection$${rejectionBody}$rejection$;
begin${findOutdatedSql}${dropOutdatedSql}
${rejectedRoutines.map((it) => `execute 'create or replace ${it} ' || rejection;`).join('\n')}
end;
`
