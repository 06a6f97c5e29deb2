/** Jobs that wait for a time or for other jobs. */
import { helper, isIn, rowsMax } from './define.js'

/** Nudges end a wait. Two transactions can miss each other, so waiters are checked again, ever more rarely. */
export const recheckMsMin = 200
const recheckMsMax = 3_600_000

/** Returns a `Readiness`. One query reads all predecessors, so none is missed on its way out of the inbox. */
const readiness = helper(
  'readiness(job text)',
  'jsonb',
  `
declare
  failed text;
  is_open boolean;
begin
  with fates as materialized (
    select predecessor, case when is_failed then 'failed' else coalesce(
      (select state from jobs where token = predecessor),
      (select 'ready' from inbox where token = predecessor limit 1),
      'done') end as fate
    from links where waiter = job)
  select min(predecessor) filter (where fate in ('failed', 'dead')), bool_or(fate <> 'done')
  into failed, is_open from fates;
  if failed is not null then return jsonb_build_object('failed', failed); end if;
  return case when is_open then '"waits"' else '"ready"' end;
end`,
)

/** Makes locked jobs ready, unless they wait for predecessors. */
const promote = helper(
  'promote(tokens text[], now_ms bigint)',
  'setof json',
  `
begin
  return query with promoted as (
    update jobs set (state, due) = (
      select case when waits then 'blocked' else 'ready' end,
        least(expires, now_ms + least(greatest(now_ms - since, ${recheckMsMin}), ${recheckMsMax}))
      from (select since is not null and (expires > now_ms) is not false and readiness(token) = '"waits"' as waits
        offset 0) checked)
    where token = any(tokens) returning service, state)
  select json_build_array('ready', service) from promoted where state = 'ready' group by service;
end`,
)

/** Notes that a job has a new outcome, if others wait for it. */
const nudge = helper(
  'nudge(tokens text[])',
  'setof json',
  `
begin
  insert into nudges (id, token, made_by) select nextval('serials'), job, txid_current() from unnest(tokens) job
  where (select true from links where predecessor = job order by waiter limit 1);
  if found then return next '["again"]'; end if;
end`,
)

/** Checks the waiters of committed outcomes. Predecessors that finish together do not see each other before that. */
const followNudges = helper(
  'follow_nudges(now_ms bigint)',
  'setof json',
  `
declare
  nudge @.nudges;
  waiters text[];
  locked text[];
  room integer := ${rowsMax};
begin
  for nudge in select * from nudges where made_by <> txid_current() order by id for update skip locked loop
    waiters := array(select waiter from links where predecessor = nudge.token and waiter > nudge.last_waiter
      order by waiter limit room);
    locked := array(select token from jobs where token = any(waiters) for update skip locked);
    return query select * from promote(
      array(select token from jobs where token = any(locked) and ${isIn('blocked')}), now_ms);
    if cardinality(locked) < (select count(*) from jobs where token = any(waiters)) then
      return next '["again"]';
    elsif cardinality(waiters) = room then
      update nudges set last_waiter = waiters[room] where id = nudge.id;
    else
      delete from nudges where id = nudge.id;
    end if;
    room := room - greatest(cardinality(waiters), 1);
    if room = 0 then
      return next '["again"]';
      return;
    end if;
  end loop;
end`,
)

/**
 * Removes jobs whose outcomes have expired. Their waiters keep a failure. The caller MUST have locked the counter
 * `sweep`, as two callers could otherwise wait for each other's links.
 */
const forget = helper(
  'forget(tokens text[])',
  'void',
  `
declare
  job record;
begin
  for job in delete from jobs where token = any(tokens) returning token, state, since,
    (select true from links where predecessor = token order by waiter limit 1) as has_waiters
  loop
    if job.since is not null then delete from links where waiter = job.token; end if;
    if job.has_waiters and job.state = 'done' then
      delete from links where predecessor = job.token and not is_failed;
    elsif job.has_waiters then
      update links set is_failed = true where predecessor = job.token;
    end if;
  end loop;
end`,
)

export const waitFunctions = [readiness, promote, nudge, followNudges, forget]
