/** What users ask and change about jobs, besides enqueuing them. */
import { clock, entry, helper, isIn, rowsMax } from './define.js'

/** Takes a list of tokens. Returns those that the queue knows. */
const has = entry(
  'has',
  `
begin
  return query select to_json(job) from jsonb_array_elements_text(args) job
  where coalesce((select true from jobs where token = job), (select true from inbox where token = job limit 1));
end`,
)

/** Cancels a job, or discards a dead letter. The holder stays in the row, which shows it that the job was cancelled. */
const abort = entry(
  'abort',
  `
declare
  now_ms bigint := ${clock};
  staged @.inbox[];
  job @.jobs;
begin
  with moved as (delete from inbox where token = args->>'token' returning inbox)
  select array_agg(inbox) into staged from moved;
  perform admit(staged, now_ms);
  select * into job from jobs where token = args->>'token' and not ${isIn('done', 'failed')} for update;
  if not found or (job.state = 'dead') <> (args->'is_dead')::boolean then
    return query select json_build_array('ready', service) from unnest(staged);
    return;
  end if;
  update jobs set state = 'failed', outcome = payload, bytes = null, due = now_ms + (args->'keep')::bigint
  where token = job.token;
  return next json_build_array('aborted', job.bytes, job.holder is not null);
  return next json_build_array('settled', job.token);
  return query select * from nudge(array[job.token]);
end`,
)

const revive = entry(
  'revive',
  `
begin
  return query with revived as (
    update jobs set state = 'ready', attempt = 1, outcome = null
    where token = args->>'token' and ${isIn('dead')} returning service)
  select json_build_array('ready', service) from revived;
end`,
)

const rules = entry(
  'rules',
  `
begin
  return query select json_build_array(service, is_paused, per_second) from rules;
end`,
)

const setRule = entry(
  'set_rule',
  `
declare
  name bytea := args->>'service';
begin
  insert into rules as old (service, is_paused, per_second)
  values (name, (args->>'is_paused')::boolean is true, (args->>'per_second')::double precision)
  on conflict (service) do update set
    is_paused = case when args ? 'is_paused' then excluded.is_paused else old.is_paused end,
    per_second = case when args ? 'per_second' then excluded.per_second else old.per_second end;
  delete from rules where service = name and not is_paused and per_second is null;
  return next json_build_array('ready', name);
end`,
)

/** Takes back a start under a rate limit, unless another process has had one since. */
const refund = entry(
  'refund',
  `
begin
  update rules set last_start = last_start - 1000 / per_second
  where service = (args->>'service')::bytea and last_taker = (args->>'process')::uuid and per_second is not null;
end`,
)

/** Moves committed jobs out of the inbox, so that counts and lists include them. */
const emptyInbox = helper(
  'empty_inbox()',
  'void',
  `
declare
  staged @.inbox[];
begin
  with moved as (delete from inbox where id = any(array(
    select id from inbox order by id limit ${rowsMax} for update skip locked)) returning inbox)
  select array_agg(inbox) into staged from moved;
  perform admit(staged, ${clock});
end`,
)

/** Reads only the indexes of the states that it counts. */
const depths = entry(
  'depths',
  `
begin
  perform empty_inbox();
  return query
  select json_build_array(service, sum(waiting), sum(delayed), sum(running), sum(dead)) from (
    select service, count(*), 0, 0, 0 from jobs where state = 'ready' group by service
    union all select service, 0, count(*), 0, 0 from jobs where state in ('delayed', 'blocked') group by service
    union all select service, 0, 0, count(*), 0 from jobs where state = 'held' group by service
    union all select service, 0, 0, 0, count(*) from jobs where state = 'dead' group by service
    union all select service, 1, 0, 0, 0 from inbox where due is null and predecessors is null
    union all select service, 0, 1, 0, 0 from inbox where due is not null or predecessors is not null
  ) counts(service, waiting, delayed, running, dead) group by service;
end`,
)

/** Returns a `ListedRow` for each job behind the position `from`. */
const list = entry(
  'list',
  `
declare
  name bytea := args->>'service';
  most integer := args->'limit';
  from_first bigint := coalesce((args->'from'->0)::bigint, -1);
  from_second bigint := coalesce((args->'from'->1)::bigint, -1);
begin
  perform empty_inbox();
  case args->>'state'
  when 'waiting' then
    return query select json_build_array(token, bytes, rank || '-' || id, attempt) from jobs
    where service = name and state = 'ready' and (rank, id) > (from_first, from_second) order by rank, id limit most;
  when 'delayed' then
    return query select json_build_array(token, bytes, due || '-' || id, attempt, due) from jobs
    where service = name and state in ('delayed', 'blocked') and (due, id) > (from_first, from_second)
    order by due, id limit most;
  when 'dead' then
    return query select json_build_array(token, bytes, id::text, null, null, outcome) from jobs
    where service = name and state = 'dead' and id > from_first order by id limit most;
  else
    return query select json_build_array(token, bytes) from jobs where state = 'held' and service = name;
  end case;
end`,
)

export const steeringFunctions = [has, abort, revive, rules, setRule, refund, emptyInbox, depths, list]
