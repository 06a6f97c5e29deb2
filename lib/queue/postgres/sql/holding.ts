/** Jobs that a process takes, holds and settles. */
import { slackMs } from '../../pace.js'
import { bytesMax, helper, isIn, rowsMax } from './define.js'
import { recheckMsMin } from './waits.js'

/** Pause before a rate limit is read again that another process has locked. */
const contendedMs = 5

/**
 * Takes jobs for a list of `Want`. A limit spreads starts as `lib/queue/pace.ts` does. The query that takes jobs reads
 * the rule again, so a job that was added after a pause or a limit heeds it.
 */
const take = helper(
  'take(me uuid, wants jsonb, now_ms bigint)',
  'setof json',
  `
declare
  want record;
  job record;
  rule @.rules;
  allowed bigint;
  taken integer;
  gap double precision;
  first_start double precision;
  rows_left integer := ${rowsMax};
  bytes_left integer := ${bytesMax};
begin
  for want in with wanted as materialized (
    select *, (select true from jobs where service = given.service and state = 'ready' order by rank, id limit 1) ready,
      (select due from jobs where service = given.service and state in ('delayed', 'blocked') order by due, id limit 1)
    from jsonb_to_recordset(wants) as given(at integer, service bytea, count bigint))
    select * from wanted where ready or due is not null
  loop
    if rows_left <= 0 or bytes_left <= 0 then
      return next json_build_array('later', want.at, 0);
      continue;
    end if;
    if want.due <= now_ms then
      return query select * from promote(array(
        select token from jobs where service = want.service and state in ('delayed', 'blocked') and due <= now_ms
        order by due, id limit ${rowsMax} for update skip locked), now_ms);
      want.due := (select due from jobs where service = want.service and state in ('delayed', 'blocked')
        order by due, id limit 1);
    elsif want.ready is null then
      return next json_build_array('later', want.at, want.due - now_ms);
      continue;
    end if;
    if want.due is not null then return next json_build_array('later', want.at, greatest(want.due - now_ms, 1)); end if;

    select * into rule from rules where service = want.service;
    continue when rule.is_paused;
    allowed := least(want.count, rows_left);
    gap := null;
    if rule.per_second is not null then
      select * into rule from rules where service = want.service and per_second is not null for update skip locked;
      if not found then
        return next json_build_array('later', want.at, ${contendedMs});
        continue;
      end if;
      if rule.last_start > now_ms + 1000 then -- the clock was set back
        update rules set last_start = now_ms where service = want.service returning * into rule;
      end if;
      gap := 1000 / rule.per_second;
      first_start := rule.last_start + gap;
      if first_start < now_ms - ${slackMs} then first_start := least(now_ms, now_ms - ${slackMs} + gap); end if;
      if first_start > now_ms then
        return next json_build_array('later', want.at, ceil(first_start - now_ms));
        continue;
      end if;
      allowed := least(allowed, floor((now_ms - first_start) * least(rule.per_second, 1e9) / 1000) + 1);
    end if;

    taken := 0;
    for job in select token from jobs where service = want.service and state = 'ready' and not exists(
      select from rules where service = want.service and (is_paused or (per_second is not null and gap is null)))
      order by rank, id limit allowed for update skip locked
    loop
      update jobs set state = 'held', holder = me, turn = turn + 1, is_parked = false where token = job.token
      returning length(bytes) as size,
        json_build_array('job', want.at, token, id, turn, attempt, is_doubtful, gap is not null, bytes) as event
      into job;
      return next job.event;
      taken := taken + 1;
      bytes_left := bytes_left - job.size;
      exit when bytes_left <= 0;
    end loop;
    rows_left := rows_left - taken;
    if gap is not null and taken > 0 then
      update rules set last_start = first_start + (taken - 1) * gap, last_taker = me where service = want.service;
    end if;
    if taken = allowed or bytes_left <= 0 then
      return next json_build_array('later', want.at, greatest(ceil(first_start + taken * gap - now_ms), 0));
    end if;
  end loop;
end`,
)

/**
 * Applies a list of `Change`, with at most one for each token. A process that was taken for dead may still change a job
 * that no other has taken since, and may finish any job that has no outcome.
 */
const change = helper(
  'change(me uuid, changes jsonb, keep bigint, now_ms bigint)',
  'setof json',
  `
declare
  given record;
  job record;
  answer jsonb;
  settled text[] := '{}';
begin
  for given in select * from jsonb_to_recordset(changes) as change(token text, id bigint, turn integer, kind text,
    outcome bytea, is_success boolean, attempt integer, delay bigint, is_paced boolean) order by token collate "C"
  loop
    if given.kind = 'finish' then
      update jobs set state = case when given.is_success then 'done' else 'failed' end, outcome = given.outcome,
        bytes = null, holder = null, due = now_ms + keep
      where token = given.token and id + 0 = given.id and ${isIn('held', 'ready', 'delayed', 'blocked')};
      if found then
        settled := array_append(settled, given.token);
      elsif (select state from jobs where token = given.token and id + 0 = given.id) = 'dead' then
        return next json_build_array('answer', given.token, 'dead');
      end if;
      continue;
    end if;

    select state, service into job from jobs where token = given.token and id + 0 = given.id and turn = given.turn
      and holder = me and ${isIn('held', 'ready')} for update;
    continue when not found;
    if given.kind = 'bury' then
      update jobs set state = 'dead', outcome = given.outcome, holder = null where token = given.token;
      settled := array_append(settled, given.token);
    elsif given.kind = 'requeue' then
      update jobs set state = case when given.delay > 0 then 'delayed' else 'ready' end, holder = null,
        due = now_ms + 1 + given.delay, attempt = given.attempt where token = given.token;
      return next json_build_array('ready', job.service);
    elsif job.state <> 'held' then
      continue;
    elsif given.kind = 'park' then
      update jobs set is_parked = true where token = given.token;
    elsif given.kind = 'begin' then
      update jobs set is_parked = false where token = given.token and not exists(select from rules
        where service = job.service and (is_paused or (per_second is not null and not given.is_paced)));
      if found then return next json_build_array('answer', given.token, 'ready'); end if;
    else
      answer := case when given.kind = 'check' then readiness(given.token) else '"ready"' end;
      if answer = '"waits"' then
        update jobs set state = 'blocked', holder = null, due = now_ms + ${recheckMsMin} where token = given.token;
        return next json_build_array('ready', job.service);
      end if;
      return next json_build_array('answer', given.token, answer);
    end if;
  end loop;
  return query select json_build_array('settled', token) from unnest(settled) token;
  return query select * from nudge(settled);
end`,
)

/** Compares the jobs that a process knows with those that it holds. They differ when the answer to a step was lost. */
const reconcile = helper(
  'reconcile(me uuid, known text[])',
  'setof json',
  `
declare
  strays text[] := array(select token from jobs where holder = me and state = 'held' except select unnest(known));
begin
  return query with freed as (
    update jobs set state = 'ready', holder = null where token = any(array(
      select token from jobs where token = any(strays) and ${isIn('held')} and holder = me for update skip locked))
    returning service)
  select json_build_array('ready', service) from freed group by service;
  return query select json_build_array('cancelled', token, id) from jobs
  where token = any(known) and ${isIn('failed')} and holder is not null;
end`,
)

export const holdingFunctions = [take, change, reconcile]
