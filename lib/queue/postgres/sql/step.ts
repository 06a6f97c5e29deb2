/** The statement by which a process does its work, and the one that removes a process. */
import { bytesMax, clock, entry, helper, isIn, leaseMs, rowsMax } from './define.js'

/** Outcomes stay this much longer than `keep`, so that a process that only looks once a second finds them. */
const lingerMs = 1_500
const sweptMax = 5_000
const sweptBlobsMax = 20

/** Removes what has expired, and ends the delays of jobs that have no free consumer. One process does it at a time. */
const sweep = helper(
  'sweep(now_ms bigint)',
  'setof json',
  `
declare
  expired text[];
  overdue text[];
  blobs_removed integer;
begin
  perform from counters where name = 'sweep' for update skip locked;
  if not found then return; end if;
  expired := array(select token from jobs where state in ('done', 'failed') and due <= now_ms - ${lingerMs}
    order by due limit ${sweptMax} for update skip locked);
  perform forget(expired);
  delete from blobs where id = any(array(select id from blobs where expires <= now_ms - 2 * ${lingerMs}
    order by expires limit ${sweptBlobsMax} for update skip locked));
  get diagnostics blobs_removed = row_count;
  overdue := array(select token from jobs where state in ('delayed', 'blocked') and due <= now_ms
    order by due limit ${rowsMax} for update skip locked);
  return query select * from promote(overdue, now_ms);
  if cardinality(expired) = ${sweptMax} or blobs_removed = ${sweptBlobsMax} or cardinality(overdue) = ${rowsMax} then
    return next '["unswept"]';
  end if;
end`,
)

/**
 * Ends requests for locks, and tries others. Requests of a process whose lease has ended lose their place. The first
 * request in line is granted if it is of this process, even if that has tried another one.
 */
const lock = helper(
  'lock(me uuid, ended bigint[], tried jsonb, now_ms bigint)',
  'setof json',
  `
declare
  request record;
  head @.locks;
begin
  if cardinality(ended) > 0 then
    perform from counters where name = 'lock token' for update;
    return query with freed as (delete from locks where process = me and id = any(ended) returning name)
    select json_build_array('freed', name) from freed group by name;
  end if;
  for request in select * from jsonb_to_recordset(tried) as given(id bigint, name bytea, is_once boolean) loop
    -- a request that is in line behind a live process changes nothing
    select * into head from locks where name = request.name order by turn limit 1;
    continue when head.process <> me and (select expires from processes where id = head.process) > now_ms
      and (request.is_once or exists(select from locks where process = me and id = request.id));

    perform from counters where name = 'lock token' for update;
    insert into locks values (me, request.id, request.name, nextval('serials')) on conflict do nothing;
    loop
      select * into head from locks where name = request.name order by turn limit 1;
      exit when head.process = me or (select expires from processes where id = head.process) > now_ms;
      delete from locks where process = head.process and id = head.id;
    end loop;
    if head.process = me and head.token is null then
      update counters set value = greatest(value + 1, now_ms) where name = 'lock token' returning value into head.token;
      update locks set token = head.token where process = me and id = head.id;
    end if;
    if head.process = me then return next json_build_array('granted', head.id, head.token); end if;
    if request.is_once and (head.process, head.id) <> (me, request.id) then
      delete from locks where process = me and id = request.id;
    end if;
  end loop;
end`,
)

/** Takes `StepArguments`, and returns `StepEvents`. The fence stops a statement that arrives after its time limit. */
const step = entry(
  'step',
  `
declare
  me uuid := args->>'process';
  number bigint := args->'number';
  is_look boolean := args->'is_look';
  now_ms bigint;
  staged @.inbox[] := '{}';
  added @.inbox[];
  job @.inbox;
  watched record;
  bytes_left integer := ${bytesMax};
  ended bigint[] := array(select jsonb_array_elements_text(args->'ended_locks')::bigint);
  known bigint[];
  owned bigint[];
begin
  if is_look then
    insert into processes as old
    values (me, array(select jsonb_array_elements_text(args->'peers')), ${clock} + ${leaseMs}, number)
    on conflict (id) do update set peers = excluded.peers, expires = excluded.expires, fence = number
    where old.fence < number;
    if not found then return; end if;
  elsif args ?| '{wants, changes, tried_locks}' then -- a step that only reads need not wait for the disk
    perform from processes where id = me and fence < number for update;
    if not found then raise 'the lease of this process has ended'; end if;
  end if;
  now_ms := ${clock};

  for job in select * from inbox order by id limit ${rowsMax} for update skip locked loop
    staged := array_append(staged, job);
    delete from inbox where id = job.id;
    bytes_left := bytes_left - length(job.bytes);
    exit when bytes_left <= 0;
  end loop;
  if cardinality(staged) = ${rowsMax} or bytes_left <= 0 then return next '["again"]'; end if;
  added := parse(args->'jobs', now_ms);
  if cardinality(added) > 0 then return next json_build_array('added', added[1].id); end if;
  staged := staged || added;
  if cardinality(staged) > 0 then return query select * from admit(staged, now_ms); end if;
  if args ? 'changes' then
    return query select * from change(me, args->'changes', (args->'keep')::bigint, now_ms);
  end if;

  if is_look then
    return query select * from reconcile(me, array(select jsonb_array_elements_text(args->'held')));
    -- after a restart of the server, all processes have a lease's time to come back
    return query select json_build_array('lease', id, expires - now_ms) from processes
    where expires < now_ms + ${leaseMs / 5} and pg_postmaster_start_time() < now() - interval '${leaseMs} ms';
  end if;
  if args ? 'sweeps' then return query select * from sweep(now_ms); end if;
  return query select * from follow_nudges(now_ms);
  if args ? 'wants' then return query select * from take(me, args->'wants', now_ms); end if;

  bytes_left := ${bytesMax};
  for watched in select token, outcome from jobs
    where token = any(array(select jsonb_array_elements_text(args->'reads'))) and outcome is not null
  loop
    return next json_build_array('outcome', watched.token, case when bytes_left > 0 then watched.outcome end);
    bytes_left := greatest(bytes_left - length(watched.outcome), 0);
  end loop;

  if is_look then
    known := array(select jsonb_array_elements_text(args->'known_locks')::bigint);
    owned := array(select id from locks where process = me);
    ended := array(select unnest(owned) except select unnest(known));
    return query select json_build_array('unknown', id) from (select unnest(known) except select unnest(owned)) it(id);
  end if;
  if cardinality(ended) > 0 or args ? 'tried_locks' then
    return query select * from lock(me, ended, args->'tried_locks', now_ms);
  end if;
end`,
)

/**
 * Returns the jobs of a process to the queue. `why` is `closed`, `expired` or `refused`. A process whose port refuses
 * may be alive behind a firewall, so it keeps its lease and the locks that it holds.
 */
const evict = entry(
  'evict',
  `
declare
  gone uuid := args->>'process';
  why text := args->>'why';
begin
  update processes set peers = '{}' where id = gone and (why <> 'expired' or expires <= ${clock});
  if not found then return; end if;
  return query with freed as (
    update jobs set state = 'ready', is_doubtful = is_doubtful or why = 'expired',
      attempt = attempt + (why <> 'closed' and not is_parked)::integer
    where token = any(array(
      select token from jobs where token = any(array(select token from jobs where holder = gone and state = 'held'))
        and ${isIn('held')} order by token for update))
    returning service)
  select json_build_array('ready', service) from freed group by service;
  perform from counters where name = 'lock token' for update;
  return query with freed as (
    delete from locks where process = gone and (why <> 'refused' or token is null) returning name)
  select json_build_array('freed', name) from freed group by name;
  if why <> 'refused' then delete from processes where id = gone; end if;
end`,
)

const peers = entry(
  'peers',
  `
begin
  return query select to_json(peer) from processes, unnest(peers) peer where expires > ${clock} group by peer;
end`,
)

export const stepFunctions = [sweep, lock, step, evict, peers]
