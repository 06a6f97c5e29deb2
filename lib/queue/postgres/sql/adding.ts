/** New jobs. */
import { clock, entry, helper, isIn } from './define.js'

/** Turns a list of `JobArgument` into rows of the inbox, numbered in their order. */
const parse = helper(
  'parse(list jsonb, now_ms bigint)',
  '@.inbox[]',
  `
begin
  return array(
    select (nextval('serials'), token, service, bytes, rank, is_keyed, now_ms + 1 + nullif(delay, 0), predecessors,
      expires, blob, null)::inbox
    from jsonb_to_recordset(list) as job(token text, service bytea, bytes bytea, rank smallint, is_keyed boolean,
      delay bigint, predecessors text[], expires bigint, blob text));
end`,
)

/** Stores jobs. The first one of each token wins, also if it is still in the inbox. */
const admit = helper(
  'admit(batch @.inbox[], now_ms bigint)',
  'setof json',
  `
declare
  job @.inbox;
  is_known boolean;
  expired text[];
  stored @.inbox[] := '{}';
begin
  expired := array(select token from jobs where token = any(array(select token from unnest(batch) where is_keyed))
    and ${isIn('done', 'failed')} and due + 0 <= now_ms);
  if cardinality(expired) > 0 then
    perform from counters where name = 'sweep' for update;
    perform forget(array(select token from jobs where token = any(expired)
      and ${isIn('done', 'failed')} and due + 0 <= now_ms));
  end if;

  for job in select * from unnest(batch) order by token, id loop
    is_known := job.is_keyed and (exists(select from jobs where token = job.token)
      or exists(select from inbox where token = job.token and id + 0 < job.id));
    if not is_known then
      insert into jobs (token, id, due, since, expires, rank, state, service, bytes)
      values (job.token, job.id, coalesce(job.due, now_ms), case when job.predecessors is not null then now_ms end,
        job.expires, job.rank, case when job.due > now_ms then 'delayed' else 'ready' end, job.service, job.bytes)
      on conflict do nothing;
      is_known := not found;
    end if;
    if is_known then
      delete from blobs where id = job.blob;
      return next json_build_array('dropped', job.token, job.id);
    else
      stored := array_append(stored, job);
    end if;
  end loop;

  for job in select * from unnest(stored) where predecessors is not null loop
    insert into links (waiter, predecessor) select job.token, other from unnest(job.predecessors) other
    where coalesce((select id from jobs where token = other),
      (select min(id + 0) from inbox where token = other)) < job.id
    union all select job.token, unnest(job.staged_predecessors)
    on conflict do nothing;
    if (job.due > now_ms) is not true then perform promote(array[job.token], now_ms); end if;
  end loop;
  return query select json_build_array('ready', service) from unnest(stored) group by service;
end`,
)

/** Adds a job and its blob in the user's transaction. Returns the predecessors that are not in the inbox. */
const stage = entry(
  'stage',
  `
declare
  job @.inbox;
begin
  if not exists(select from processes where id = (args->>'process')::uuid) then
    raise 'client must be connected to the database in which the queue is open, got %', current_database();
  end if;
  job := (parse(args->'jobs', ${clock}))[1];
  job.staged_predecessors := array(select other from unnest(job.predecessors) other
    where (select true from inbox where token = other limit 1));
  insert into inbox select (job).*;
  if payload is not null then insert into blobs (id, bytes) values (job.blob, payload); end if;
  return query select to_json(other)
  from (select unnest(job.predecessors) except select unnest(job.staged_predecessors)) it(other);
end`,
)

export const addingFunctions = [parse, admit, stage]
