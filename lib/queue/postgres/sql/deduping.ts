/**
 * Jobs with an id of `dedupe`. The row in `dedupes` is the lock of its id. A user's transaction keeps that row and the
 * waiting job locked, so that the job does not begin before the commit. Steps wait for neither.
 *
 * A successor is linked to the running job as to a predecessor, so the functions of release 1.2.0 free it too. Its
 * record names no predecessor, so its worker runs it after a failure as well.
 *
 * The handler of a cancelled job may still run. Its row then has a lease in `expires`, which the looks of its holder
 * renew. The successor waits for the end of that lease.
 */
import { defineHelper, stateIn, successorExpiryMs, maxRows } from './define.js'
import { minRecheckMs } from './waits.js'

/** The sweep first checks an id this long after its job is due. Later checks use the interval below. */
const firstCheckMs = 60_000
const checkIntervalMs = 3_600_000
/** Most lock timeouts in one step. Each costs the step a millisecond. */
const maxLockTimeouts = 20

const isUnfinishedSql = stateIn('ready', 'delayed', 'blocked', 'held')
/** Excludes doubtful jobs, because a worker that was declared dead may still run such a job and finish it. */
const isWaitingSql = `${stateIn('ready', 'delayed', 'blocked')} and holder is null and not is_doubtful`

/** Locks an id for the user's transaction. It waits for other transactions as long as the user's settings allow. */
export function lockDedupeIdSql(id: string): string {
  return `insert into @.dedupes as old (id, due) values (${id}, 0) on conflict (id) do update set due = old.due`
}

/**
 * Applies a `DedupedArgument` whose id is locked. Returns the token of the waiting job; null if another statement has
 * locked that job, unless `may_wait`.
 */
const dedupe = defineHelper(
  'dedupe(given jsonb, may_wait boolean, now_ms bigint)',
  'text',
  `
declare
  job @.inbox := (parse#(jsonb_build_array(given), now_ms))[1];
  latest @.dedupes;
  waiting @.jobs;
  running text;
begin
  select * into latest from dedupes where id = given->>'id';
  if exists(select from jobs where token = latest.token and ${isWaitingSql}) then
    if not may_wait then
      select * into waiting from jobs where token = latest.token and ${isWaitingSql} for update skip locked;
      if not found then return null; end if;
    else
      begin
        select * into strict waiting from jobs where token = latest.token and ${isWaitingSql} for update;
      -- A job that was taken meanwhile is locked all the same. The rollback frees it for its worker.
      exception when no_data_found then
      end;
    end if;
  end if;

  if waiting.token is null then
    running := coalesce((select token from jobs where token = latest.token and ${isUnfinishedSql}),
      (select token from jobs where token = latest.earlier and ${isUnfinishedSql}));
    if running is null then
      insert into jobs (token, id, due, rank, state, service, bytes)
      values (job.token, job.id, coalesce(job.due, now_ms), job.rank,
        case when job.due is null then 'ready' else 'delayed' end, job.service, job.bytes);
    else
      insert into jobs (token, id, due, since, expires, rank, state, service, bytes)
      values (job.token, job.id, coalesce(job.due, now_ms + ${minRecheckMs}), now_ms, ${successorExpiryMs}, job.rank,
        case when job.due is null then 'blocked' else 'delayed' end, job.service, job.bytes);
      insert into links values (job.token, running);
    end if;
    latest.earlier := running;
  elsif (given->'replaces')::boolean or waiting.attempt > latest.attempts or latest.expires <= now_ms then
    job.token := waiting.token;
    update jobs set bytes = job.bytes, rank = job.rank, attempt = 1, due = coalesce(job.due, now_ms),
      state = case when job.due is not null then 'delayed' when since is null then 'ready' else 'blocked' end
    where token = job.token;
    if waiting.turn > 0 then delete from losses where id = waiting.id; end if;
    if latest.blob is not null then perform expire_blob#(latest.blob); end if;
  else
    if job.blob is not null then perform expire_blob#(job.blob); end if;
    return waiting.token;
  end if;
  update dedupes set token = job.token, earlier = latest.earlier, attempts = (given->'attempts')::integer,
    expires = job.expires, blob = job.blob, due = coalesce(job.due, now_ms) + ${firstCheckMs}
  where id = latest.id;
  return job.token;
end`,
)

/**
 * Inserts the rows of ids. False if another transaction is inserting one of them: no clause of `insert` skips such
 * rows.
 */
const tryInsert = `
create function @.try_insert_ids#(ids text[]) returns boolean language plpgsql set lock_timeout = '1ms' as $$
begin
  insert into dedupes (id, due) select it, 0 from unnest(ids) it order by it on conflict do nothing;
  return true;
exception when lock_not_available then
  return false;
end$$;
`

/** Applies a list of `DedupedArgument` with different ids. Items without an event were not tried. */
const dedupeSome = defineHelper(
  'dedupe_some(list jsonb, now_ms bigint)',
  'setof json',
  `
declare
  missing text[] := array(select it->>'id' from jsonb_array_elements(list) it
    where (select true from dedupes where id = it->>'id') is null);
  given record;
  kept text;
  timeouts integer := 0;
begin
  if cardinality(missing) > 0 and try_insert_ids#(missing) then missing := '{}'; end if;
  for given in select it, at - 1 as at from jsonb_array_elements(list) with ordinality listed(it, at) loop
    kept := null;
    if given.it->>'id' = any(missing) and not try_insert_ids#(array[given.it->>'id']) then
      timeouts := timeouts + 1;
    else
      perform from dedupes where id = given.it->>'id' for update skip locked;
      if found then kept := dedupe#(given.it, false, now_ms); end if;
    end if;
    return next json_build_array('deduped', given.at, kept);
    if kept is not null then return next json_build_array('ready', given.it->'service'); end if;
    exit when timeouts = ${maxLockTimeouts};
  end loop;
end`,
)

/** Removes ids whose jobs are finished. Returns whether more may be due. */
const sweep = defineHelper(
  'sweep_ids(now_ms bigint)',
  'boolean',
  `
declare
  ids text[] := array(select id from dedupes where due <= now_ms order by due limit ${maxRows} for update skip locked);
begin
  if cardinality(ids) = 0 then return false; end if;
  delete from dedupes latest where id = any(ids) and coalesce(
    (select true from jobs where token = latest.token and not ${stateIn('done', 'failed')}),
    (select true from jobs where token = latest.earlier and not ${stateIn('done', 'failed')})) is null;
  update dedupes set due = now_ms + ${checkIntervalMs} where id = any(ids);
  return cardinality(ids) = ${maxRows};
end`,
)

export const dedupingFunctions = [dedupe, tryInsert, dedupeSome, sweep]
