-- Creates or upgrades the queue telepathine of telepathine; functions: 7.
-- Run this as the owner. It is one statement, and a second run changes nothing.
-- Another role that uses the queue needs these rights, which an upgrade extends to what it adds:
--   grant usage on schema "telepathine" to <role>;
--   grant select, insert, update, delete on all tables in schema "telepathine" to <role>;
--   grant usage on all sequences in schema "telepathine" to <role>;
--   grant execute on all functions in schema "telepathine" to <role>;
do $migration$
declare
  schema_name text := 'telepathine';
  schema_id oid;
  is_new boolean;
  earlier oid[];
  owner_name text;
  function_rights aclitem[];
  added record;
  granted record;
begin
perform pg_advisory_xact_lock(hashtext('telepathine'), hashtext(schema_name));
if not exists(select from pg_catalog.pg_namespace where nspname = schema_name) then create schema "telepathine"; end if;
schema_id := (select oid from pg_catalog.pg_namespace where nspname = schema_name);
if exists(select from pg_catalog.pg_proc where pronamespace = schema_id and proname = 'call_7') then return; end if;
is_new := not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'format');
earlier := array(select oid from pg_catalog.pg_class where relnamespace = schema_id union all select oid from pg_catalog.pg_proc where pronamespace = schema_id);
select coalesce(proacl, acldefault('f', proowner)) into function_rights
from pg_catalog.pg_proc where pronamespace = schema_id and oid = coalesce(to_regprocedure('"telepathine".step_6(jsonb,bytea)'),
  to_regprocedure('"telepathine".step_5(jsonb,bytea)'),
  to_regprocedure('"telepathine".step_4(jsonb,bytea)'),
  to_regprocedure('"telepathine".step_3(jsonb,bytea)'),
  to_regprocedure('"telepathine".step_2(jsonb,bytea)'),
  to_regprocedure('"telepathine".step(jsonb,bytea)'));
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'format') then
create table "telepathine".format (format integer primary key, release text not null);
create sequence "telepathine".serials;
create table "telepathine".counters (name text primary key, value bigint not null);

create table "telepathine".processes (
  id uuid primary key,
  peers text[] not null default '{}',
  expires bigint not null,
  fence bigint not null default 0
) with (fillfactor = 50);

create table "telepathine".jobs (
  token text collate "C" primary key,
  id bigint not null,
  due bigint not null,
  since bigint,
  expires bigint,
  holder uuid,
  turn integer not null default 0,
  attempt integer not null default 1,
  rank smallint not null,
  is_parked boolean not null default false,
  is_doubtful boolean not null default false,
  state text collate "C" not null,
  service bytea not null,
  bytes bytea,
  outcome bytea
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index jobs_ready on "telepathine".jobs (service, rank, id) where state = 'ready';
create index jobs_later on "telepathine".jobs (service, due, id) where state in ('delayed', 'blocked');
create index jobs_due on "telepathine".jobs (due) where state in ('delayed', 'blocked');
create index jobs_held on "telepathine".jobs (holder) where state = 'held';
create index jobs_dead on "telepathine".jobs (service, id) where state = 'dead';
create index jobs_final on "telepathine".jobs (due) where state in ('done', 'failed');

create table "telepathine".inbox (
  id bigint primary key,
  token text collate "C" not null,
  service bytea not null,
  bytes bytea not null,
  rank smallint not null,
  is_keyed boolean not null,
  due bigint,
  predecessors text[],
  expires bigint,
  blob text,
  staged_predecessors text[]
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index inbox_token on "telepathine".inbox (token);

create table "telepathine".links (
  waiter text collate "C",
  predecessor text collate "C",
  is_failed boolean not null default false,
  primary key (waiter, predecessor)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index links_predecessor on "telepathine".links (predecessor, waiter);

create table "telepathine".nudges (
  id bigint primary key,
  token text collate "C" not null,
  made_by bigint not null,
  last_waiter text collate "C" not null default ''
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);

create table "telepathine".rules (
  service bytea primary key,
  is_paused boolean not null default false,
  per_second double precision,
  last_start double precision not null default 0,
  last_taker uuid
);

create table "telepathine".locks (
  process uuid,
  id bigint,
  name bytea not null,
  turn bigint not null,
  token bigint,
  primary key (process, id)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index locks_line on "telepathine".locks (name, turn);

create table "telepathine".entries (
  grp bytea,
  key bytea,
  revision bigint not null,
  made_by bigint not null,
  bytes bytea not null,
  primary key (grp, key)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);

create table "telepathine".blobs (id text collate "C" primary key, expires bigint, bytes bytea not null) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
alter table "telepathine".blobs alter bytes set storage external;
create index blobs_expiry on "telepathine".blobs (expires) where expires is not null;
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'fences') then
create table "telepathine".fences (process uuid primary key, number bigint not null) with (fillfactor = 50);
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'items') then
create table "telepathine".items (
  store bytea,
  key bytea,
  revision bigint not null,
  expires bigint,
  bytes bytea not null,
  claim bigint,
  claim_ends bigint,
  primary key (store, key)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index items_expiry on "telepathine".items (expires) where expires is not null;
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'dedupes') then
create table "telepathine".dedupes (
  id text collate "C" primary key,
  due bigint not null,
  expires bigint,
  attempts integer,
  token text collate "C",
  earlier text collate "C",
  blob text
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index dedupes_due on "telepathine".dedupes (due);
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'losses') then
create table "telepathine".losses (id bigint primary key) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'failures') then
create table "telepathine".failures (token text collate "C" primary key, due bigint not null) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index failures_due on "telepathine".failures (due);
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'grouped') then
create table "telepathine".grouped (
  id bigint primary key,
  rank smallint not null,
  state text collate "C" not null,
  token text collate "C" not null,
  service bytea not null,
  grp text collate "C" not null
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
create index grouped_ready on "telepathine".grouped (service, rank, grp, id) where state = 'ready';
create index grouped_held on "telepathine".grouped (service, grp) where state = 'held';

create table "telepathine".vacating (
  service bytea,
  token text collate "C",
  grp text collate "C",
  holder uuid not null,
  expires bigint not null,
  primary key (service, token)
);

create table "telepathine".shares (
  service bytea primary key,
  concurrency integer,
  group_concurrency integer,
  turns text[]
) with (fillfactor = 50);
end if;
if not exists(select from pg_catalog.pg_class where relnamespace = schema_id and relname = 'takers') then
create table "telepathine".takers (service bytea, holder uuid, primary key (service, holder)) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);

create table "telepathine".full_ranges (
  service bytea,
  rank smallint,
  lowest text collate "C",
  made_by bigint,
  highest text collate "C" not null,
  expires bigint not null,
  primary key (service, rank, lowest, made_by)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);

create table "telepathine".openings (
  service bytea,
  rank smallint,
  grp text collate "C",
  made_by bigint,
  expires bigint not null,
  primary key (service, rank, grp, made_by)
) with (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
end if;

create function "telepathine".raise_serials_7() returns void language plpgsql security definer set search_path = "telepathine", pg_temp as $$
declare
  recent bigint := (select value from counters where name = 'serials');
begin
  if nextval('serials') > coalesce(recent, 1099511627776) then return; end if;
  begin
    perform pg_advisory_xact_lock('serials'::regclass::oid::bigint);
    if nextval('serials') <= coalesce(recent, 1099511627776) then
      perform setval('serials', coalesce(recent, 0) + 1099511627776);
    end if;
    raise 'done';
  exception when raise_exception then
  end;
end$$;

create function "telepathine".restore_7() returns void language plpgsql as $$
begin
  perform raise_serials_7();
  if exists(select from counters where name = 'serials') and exists(select from format) then return; end if;
  
insert into "telepathine".format select 1, '1.2.0' where not exists(select from "telepathine".format) on conflict do nothing;
insert into "telepathine".counters
select * from (values ('lock token', 0), ('removed records', (date_part('epoch', clock_timestamp()) * 1000)::bigint), ('sweep', 0)) it(name, value)
where name not in (select name from "telepathine".counters) on conflict do nothing;

  insert into counters select 'serials', nextval('serials')
  where not exists(select from counters where name = 'serials') on conflict do nothing;
end$$;

create function "telepathine".write_blob_7(name text, args jsonb, payload bytea, expiry bigint) returns void language plpgsql as $$
declare
  pieces integer := args->'pieces';
  kept integer;
begin
  if (args->'piece' is not null) then
    insert into blobs values (name || ' ' || lpad((args->>'piece')::text, 6, '0'), (date_part('epoch', clock_timestamp()) * 1000)::bigint + 86400000, payload)
    on conflict (id) do update set bytes = excluded.bytes;
    return;
  end if;
  insert into blobs values (name, expiry, payload) on conflict do nothing;
  if not found then
    update blobs set expires = expiry, bytes = payload where id = name;
    delete from blobs where id > name and id < name || '!' and id > name || ' ' || lpad((pieces)::text, 6, '0');
  end if;
  if pieces = 0 then return; end if;
  update blobs set expires = expiry + 1 where id > name and id < name || '!';
  get diagnostics kept = row_count;
  if kept <> pieces then raise using message = 'the blob ' || name || ' has expired during its upload'; end if;
end$$;

create function "telepathine".expire_blob_7(name text) returns void language plpgsql as $$
begin
  update blobs set expires = (id <> name)::integer where id >= name and id < name || '!';
end$$;

create function "telepathine".sweep_blobs_7(before_ms bigint) returns boolean language plpgsql as $$
declare
  expired record;
  ids text[] := '{}';
  bytes_left bigint := 8388608;
begin
  for expired in select id, length(bytes) as size from blobs where expires <= before_ms
    order by expires limit 200 for update skip locked
  loop
    ids := array_append(ids, expired.id::text);
    bytes_left := bytes_left - expired.size;
    exit when bytes_left <= 0;
  end loop;
  if found then delete from blobs where id = any(ids); end if;
  return cardinality(ids) = 200 or bytes_left <= 0;
end$$;

create function "telepathine".put_blob_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  if payload is null then
    delete from blobs where id = args->>'id';
    perform expire_blob_7(args->>'id');
  else
    perform write_blob_7(args->>'id', args, payload, (date_part('epoch', clock_timestamp()) * 1000)::bigint + (args->'keep')::bigint);
  end if;
end$$;

create function "telepathine".blob_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  name text := args->>'id';
  sent integer := coalesce((args->'from')::integer, 0);
begin
  return query select case when at <= sent + 2 then to_json(substr(bytes, start, 524288))
    else json_build_object('next', args || jsonb_build_object('from', at - 1)) end
  from (select bytes, start, row_number() over (order by id, start) as at
    from blobs, generate_series(1, greatest(length(bytes), 1), 524288) start
    where id >= name and id < name || '!' and exists(select from blobs where id = name)) pieces
  where at > sent and at <= sent + 2 + 1 order by at;
  if not found and sent > 0 then return next 'null'; end if;
end$$;

create function "telepathine".examine_7(job text, is_thorough boolean, out readiness jsonb, out cost integer) returns record language plpgsql as $$
declare
  link record;
  done text[] := '{}';
begin
  readiness := '"ready"';
  cost := 1;
  for link in select predecessor, case when is_failed then 'failed' else coalesce(
      (select state from jobs where token = predecessor),
      (select 'ready' from inbox where token = predecessor limit 1),
      (select 'failed' from failures where token = predecessor),
      'done') end as fate
    from links where waiter = job order by predecessor desc
  loop
    cost := cost + 1;
    if link.fate = 'done' then
      done := array_append(done, link.predecessor::text);
    elsif link.fate in ('failed', 'dead') then
      readiness := jsonb_build_object('failed', link.predecessor);
      exit;
    else
      readiness := '"waits"';
      exit when not is_thorough;
    end if;
  end loop;
  if cardinality(done) > 0 then
    delete from links where ctid = any(array(select (select ctid from links
      where waiter = job and predecessor = other and not is_failed for update skip locked) from unnest(done) other));
  end if;
end$$;

create function "telepathine".promote_7(tokens text[], is_due boolean, now_ms bigint) returns setof json language plpgsql as $$
declare
  job record;
  examined record;
  held_until bigint;
  unused boolean;
  freed text[] := '{}';
  postponed text[] := '{}';
  room integer := 2621;
begin
  for job in select token, since, expires from jobs where token = any(tokens) loop
    if job.expires = 9007199254740991 then
      held_until := (select (select coalesce(case when expires - now_ms between 1 and 20000 then expires end,
          (select expires from processes where id = (left(jobs.holder::text, -4) || '0000')::uuid
            and expires > now_ms and fence between 1 and jobs.expires))
        from jobs where token = predecessor and state || '' in ('failed')) from links where waiter = job.token);
      if held_until is not null then
        update jobs set state = 'blocked', due = held_until where token = job.token
        returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
        continue;
      end if;
    end if;
    if job.since is not null and (job.expires > now_ms) is not false then
      if room <= 0 then
        postponed := array_append(postponed, job.token::text);
        continue;
      end if;
      examined := examine_7(job.token, is_due);
      room := room - examined.cost;
      if examined.readiness = '"waits"' then
        if is_due then
          update jobs set state = 'blocked',
            due = least(expires, now_ms + least(greatest(4 * (now_ms - since), 200), 3600000))
          where token = job.token returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
        end if;
        continue;
      end if;
    end if;
    freed := array_append(freed, job.token::text);
  end loop;
  if cardinality(postponed) > 0 then
    update jobs set due = now_ms where token = any(postponed) and due + 0 > now_ms;
    return next '["unswept"]';
  end if;
  return query with promoted as (
    update jobs set state = 'ready' where token = any(freed) returning service, case when rank >= 11 then mirror_7(id, rank, state) end)
  select json_build_array('ready', service) from promoted group by service;
end$$;

create function "telepathine".nudge_7(tokens text[]) returns setof json language plpgsql as $$
begin
  insert into nudges (id, token, made_by) select nextval('serials'), job, txid_current() from unnest(tokens) job
  where (select true from links where predecessor = job order by waiter limit 1);
  if found then return next '["again"]'; end if;
end$$;

create function "telepathine".release_7(doomed text[], relieved text[], now_ms bigint) returns setof json language plpgsql as $$
begin
  if cardinality(doomed) > 0 then
    return query with promoted as (
      update jobs set state = 'ready' where token = any(doomed) and state || '' in ('blocked')
        and expires is distinct from 9007199254740991 returning service, case when rank >= 11 then mirror_7(id, rank, state) end)
    select json_build_array('ready', service) from promoted group by service;
    relieved := relieved || doomed;
  end if;
  if cardinality(relieved) > 0 then
    return query select * from promote_7(
      array(select token from jobs where token = any(relieved) and state || '' in ('blocked')), false, now_ms);
  end if;
end$$;

create function "telepathine".follow_nudges_7(now_ms bigint) returns setof json language plpgsql as $$
declare
  nudge "telepathine".nudges;
  fate text;
  waiters text[];
  locked text[];
  busy text[];
  relieved text[] := '{}';
  doomed text[] := '{}';
  room integer := 1000;
  has_moved boolean := false;
begin
  for nudge in select * from nudges where made_by <> txid_current() order by id for update skip locked loop
    fate := (select state from jobs where token = nudge.token);
    if fate in ('ready', 'delayed', 'blocked') then
      return next json_build_array('ready', (select service from jobs where token = nudge.token));
    end if;
    waiters := array(select waiter from links where predecessor = nudge.token and waiter > nudge.last_waiter
      order by waiter limit room);
    locked := array(select token from jobs where token = any(waiters) for update skip locked);
    busy := array(select token from jobs where token = any(array(select unnest(waiters) except select unnest(locked))));
    if fate in ('failed', 'dead') then doomed := doomed || locked; else relieved := relieved || locked; end if;
    if fate in ('done', 'failed') then
      declare
        places tid[] := array(select (select ctid from links where waiter = other and predecessor = nudge.token
          and not is_failed for update skip locked) from (select unnest(waiters) except select unnest(busy)) it(other));
      begin
        if fate = 'done' then
          delete from links where ctid = any(places);
        else
          update links set is_failed = true where ctid = any(places);
        end if;
      end;
    end if;
    if cardinality(busy) = 0 then
      has_moved := true;
      if cardinality(waiters) = room then
        update nudges set last_waiter = waiters[room] where id = nudge.id;
      else
        delete from nudges where id = nudge.id;
      end if;
    elsif exists(select from jobs where token = any(busy) and expires is distinct from 9007199254740991) then
      return next '["again"]';
    else
      update nudges set id = nextval('serials') where id = nudge.id;
    end if;
    room := room - least(greatest(cardinality(waiters), 4), room);
    if room = 0 then
      if has_moved then return next '["again"]'; end if;
      exit;
    end if;
  end loop;
  if cardinality(doomed) + cardinality(relieved) > 0 then
    return query select * from release_7(doomed, relieved, now_ms);
  end if;
end$$;

create function "telepathine".forget_7(tokens text[], room integer, now_ms bigint) returns setof json language plpgsql as $$
declare
  job record;
  removed integer;
  waiters text[];
  told text[];
  kept text[] := '{}';
  relieved text[] := '{}';
  doomed text[] := '{}';
begin
  for job in select token, state, since, coalesce(convert_from(bytes, 'utf8'), '') as last_waiter
    from jobs where token = any(tokens)
      and (since is not null or (select true from links where predecessor = token order by waiter limit 1))
  loop
    if room > 0 and job.since is not null then
      delete from links where waiter = job.token;
      get diagnostics removed = row_count;
      room := room - removed;
    end if;
    if room > 0 then
      waiters := array(select waiter from links where predecessor = job.token and waiter > job.last_waiter
        order by waiter limit room);
      continue when cardinality(waiters) = 0;
      room := room - cardinality(waiters);
      if job.state = 'done' then
        with it as (delete from links where predecessor = job.token
          and waiter between waiters[1] and waiters[cardinality(waiters)] and not is_failed returning waiter) select array_agg(waiter) into told from it;
        relieved := relieved || told;
      else
        with it as (update links set is_failed = true where predecessor = job.token
          and waiter between waiters[1] and waiters[cardinality(waiters)] and not is_failed returning waiter)
        select array_agg(waiter) into told from it;
        doomed := doomed || told;
      end if;
      continue when room > 0;
      update jobs set bytes = convert_to(waiters[cardinality(waiters)], 'utf8') where token = job.token;
    end if;
    kept := array_append(kept, job.token::text);
  end loop;
  if cardinality(kept) > 0 then
    tokens := array(select unnest(tokens) except select unnest(kept));
    return next '["unswept"]';
  end if;
  with gone as (delete from jobs where token = any(tokens) returning token, state, id, turn, attempt),
  remembered as (insert into failures select token, now_ms + 2592000000 from gone where state = 'failed'
    on conflict (token) do update set due = excluded.due),
  superseded as (delete from failures where token = any(array(select token from gone where state = 'done')))
  delete from losses where id = any(array(select id from gone where attempt > 1 or turn > 1));
  if cardinality(doomed) + cardinality(relieved) > 0 then
    return query select * from release_7(
      array(select token from jobs where token = any(doomed) for update skip locked),
      array(select token from jobs where token = any(relieved) for update skip locked), now_ms);
  end if;
end$$;

create function "telepathine".parse_7(list jsonb, now_ms bigint) returns "telepathine".inbox[] language plpgsql as $$
begin
  return array(
    select (nextval('serials'), token, service, bytes, rank, is_keyed, now_ms + 1 + nullif(delay, 0), predecessors,
      expires, blob, case when grp is not null then array['=' || grp] end)::inbox
    from jsonb_to_recordset(list) as job(token text, service bytea, bytes bytea, rank smallint, is_keyed boolean,
      delay bigint, predecessors text[], expires bigint, blob text, grp text));
end$$;

create function "telepathine".unstage_7(out staged "telepathine".inbox[], out has_more boolean) returns record language plpgsql as $$
declare
  job "telepathine".inbox;
  ids bigint[] := '{}';
  bytes_left integer := 1048576;
begin
  staged := '{}';
  for job in select * from inbox order by id limit 1000 for update skip locked loop
    staged := array_append(staged, job);
    ids := array_append(ids, job.id);
    bytes_left := bytes_left - length(job.bytes) - 400 * coalesce(cardinality(job.predecessors), 0);
    exit when bytes_left <= 0;
  end loop;
  if found then delete from inbox where id = any(ids); end if;
  has_more := cardinality(staged) = 1000 or bytes_left <= 0;
end$$;

create function "telepathine".link_7(job "telepathine".inbox, now_ms bigint) returns setof json language plpgsql as $$
declare
  unknown text;
  must_wait boolean;
  unused boolean;
begin
  with fates as materialized (
    select other, case when '!' || other = any(job.staged_predecessors) then 'failed' else coalesce(
      (select state from jobs where token = other and (id + 0 < job.id or other = any(job.staged_predecessors))),
      (select 'ready' from inbox where token = other and (id + 0 < job.id or other = any(job.staged_predecessors))
        limit 1),
      (select 'failed' from failures where token = other)) end as fate
    from unnest(job.predecessors) other),
  linked as (
    insert into links select job.token, other, fate = 'failed' from fates where fate <> 'done' on conflict do nothing)
  select min(other) filter (where fate is null), bool_or(fate <> 'done') and not bool_or(fate in ('failed', 'dead'))
  into unknown, must_wait from fates;
  if unknown is not null then return next json_build_array('orphan', job.token, job.id, job.service, unknown); end if;
  if must_wait and (job.due > now_ms) is not true and (job.expires > now_ms) is not false then
    update jobs set state = 'blocked', due = least(expires, now_ms + 200) where token = job.token
    returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
  end if;
end$$;

create function "telepathine".admit_7(staged "telepathine".inbox[], added "telepathine".inbox[], may_postpone boolean, now_ms bigint) returns setof json language plpgsql as $$
declare
  batch "telepathine".inbox[] := staged || added;
  job "telepathine".inbox;
  expired text[];
  stored bigint[];
  has_groups boolean;
begin
  expired := array(select token from jobs where token = any(array(select token from unnest(batch) where is_keyed)) and state || '' in ('done', 'failed') and due + 0 <= now_ms);
  if cardinality(expired) > 0 then
    perform from counters where name = 'sweep' for update;
    return query select * from forget_7(array(select token from jobs where token = any(expired) and state || '' in ('done', 'failed') and due + 0 <= now_ms),
      case when may_postpone then 2621 else 2147483647 end, now_ms);
    if may_postpone and cardinality(array(select token from jobs where token = any(expired) and state || '' in ('done', 'failed') and due + 0 <= now_ms)) > 0 then
      insert into inbox select * from unnest(staged);
      return next '["postponed"]';
      return next '["again"]';
      return;
    end if;
  end if;

  with inserted as (
    insert into jobs (token, id, due, since, expires, rank, state, service, bytes)
    select token, id, coalesce(due, now_ms), case when predecessors is not null then now_ms end, expires, rank,
      case when due > now_ms then 'delayed' else 'ready' end, service, bytes
    from unnest(batch) given
    where not is_keyed or coalesce((select true from jobs where token = given.token),
      (select true from inbox where token = given.token and id + 0 < given.id limit 1)) is null
    order by token, id on conflict do nothing returning id, rank)
  select coalesce(array_agg(id), '{}'), bool_or(rank >= 33) into stored, has_groups from inserted;
  if has_groups then
    insert into grouped (id, rank, state, token, service, grp)
    select id, rank, case when due > now_ms then 'delayed' else 'ready' end, token, service, substr(given.staged_predecessors[1], 2)
    from unnest(batch) given where rank >= 33 and (cardinality(stored) = cardinality(batch) or id = any(stored));
    perform reopen_7(stored);
  end if;

  if cardinality(stored) < cardinality(batch) then
    for job in select * from unnest(batch) where id <> all(stored) loop
      if job.blob is not null then perform expire_blob_7(job.blob); end if;
      return next json_build_array('dropped', job.token, job.id);
    end loop;
  end if;
  for job in select * from unnest(batch) where predecessors is not null and id = any(stored) loop
    return query select * from link_7(job, now_ms);
  end loop;
  return query select json_build_array('ready', service) from unnest(batch)
  where cardinality(stored) = cardinality(batch) or id = any(stored) group by service;
end$$;

create function "telepathine".place_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  server text;
begin
  if has_function_privilege('pg_control_system()', 'execute') then
    server := (select system_identifier from pg_control_system());
  end if;
  return next to_json(concat_ws(' ', server, current_database(), 'jobs'::regclass::oid));
end$$;

create function "telepathine".stage_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  job "telepathine".inbox;
  earlier "telepathine".jobs;
  unknown text[];
begin
  if not exists(select from processes where id = (args->>'process')::uuid) then
    if args->'place' is distinct from (select it::jsonb from place_7(null, null) it) then
      raise using message = 'client must be connected to the database in which the queue is open, got '
        || current_database();
    end if;
  end if;
  if payload is not null then perform write_blob_7(args->'jobs'->0->>'blob', args, payload, null); end if;
  if (args->'piece' is not null) then return; end if;
  perform raise_serials_7();
  if args->'jobs'->0->'id' is not null then
    job.token := dedupe_7(args->'jobs'->0, true, (date_part('epoch', clock_timestamp()) * 1000)::bigint);
    insert into nudges (id, token, made_by) values (nextval('serials'), job.token, txid_current());
    return next to_json(job.token);
    return;
  end if;
  job := (parse_7(args->'jobs', (date_part('epoch', clock_timestamp()) * 1000)::bigint))[1];
  if job.is_keyed then
    select * into earlier from jobs where token = job.token;
    if earlier.state = 'failed' and earlier.due > (date_part('epoch', clock_timestamp()) * 1000)::bigint then
      return next json_build_array('finished', null, earlier.outcome);
      if job.blob is not null then perform expire_blob_7(job.blob); end if;
      return;
    elsif earlier.state in ('ready', 'delayed', 'blocked') then
      return next json_build_array('waiting', case when earlier.state = 'delayed' then earlier.due end, earlier.bytes);
    end if;
  end if;
  if job.predecessors is not null then
    with fates as materialized (
      select other, coalesce((select 'staged' from inbox where token = other limit 1),
        (select state from jobs where token = other), (select 'failed' from failures where token = other)) as fate
      from unnest(job.predecessors) other)
    select array(select other from fates where fate is distinct from 'done'),
      job.staged_predecessors || array(select case when fate = 'failed' then '!' else '' end || other from fates
        where fate in ('staged', 'failed')),
      array(select other from fates where fate is null)
    into job.predecessors, job.staged_predecessors, unknown;
  end if;
  insert into inbox select (job).*;
  return query select to_json(other) from unnest(unknown) other;
end$$;

create function "telepathine".dedupe_7(given jsonb, may_wait boolean, now_ms bigint) returns text language plpgsql as $$
declare
  job "telepathine".inbox := (parse_7(jsonb_build_array(given), now_ms))[1];
  latest "telepathine".dedupes;
  waiting "telepathine".jobs;
  running text;
begin
  select * into latest from dedupes where id = given->>'id';
  if exists(select from jobs where token = latest.token and state || '' in ('ready', 'delayed', 'blocked') and holder is null and not is_doubtful) then
    if not may_wait then
      select * into waiting from jobs where token = latest.token and state || '' in ('ready', 'delayed', 'blocked') and holder is null and not is_doubtful for update skip locked;
      if not found then return null; end if;
    else
      begin
        select * into strict waiting from jobs where token = latest.token and state || '' in ('ready', 'delayed', 'blocked') and holder is null and not is_doubtful for update;
      exception when no_data_found then
      end;
    end if;
    if given->'needs_own_token' is not null and (waiting.attempt > latest.attempts or latest.expires <= now_ms)
      and waiting.token is not null then
      waiting.token := null;
      latest.token := null;
    end if;
  end if;

  if waiting.token is null then
    running := coalesce((select token from jobs where token = latest.token and state || '' in ('ready', 'delayed', 'blocked', 'held')),
      (select token from jobs where token = latest.earlier and state || '' in ('ready', 'delayed', 'blocked', 'held')));
    if running is null then
      insert into jobs (token, id, due, rank, state, service, bytes)
      values (job.token, job.id, coalesce(job.due, now_ms), job.rank,
        case when job.due is null then 'ready' else 'delayed' end, job.service, job.bytes);
    else
      insert into jobs (token, id, due, since, expires, rank, state, service, bytes)
      values (job.token, job.id, coalesce(job.due, now_ms + 200), now_ms, 9007199254740991, job.rank,
        case when job.due is null then 'blocked' else 'delayed' end, job.service, job.bytes);
      insert into links values (job.token, running);
    end if;
    latest.earlier := running;
  elsif (given->'replaces')::boolean or waiting.attempt > latest.attempts or latest.expires <= now_ms then
    job.token := waiting.token;
    update jobs set bytes = job.bytes, rank = job.rank, attempt = 1, due = coalesce(job.due, now_ms),
      state = case when job.due is not null then 'delayed' when since is null then 'ready' else 'blocked' end
    where token = job.token;
    if waiting.rank >= 11 then delete from grouped where id = waiting.id; end if;
    if waiting.turn > 0 then
      delete from losses where id = waiting.id;
      delete from blobs where id = 'error-' || waiting.id;
    end if;
    if latest.blob is not null then perform expire_blob_7(latest.blob); end if;
  else
    if job.blob is not null then perform expire_blob_7(job.blob); end if;
    return waiting.token;
  end if;
  if job.rank >= 33 then
    insert into grouped (id, rank, state, token, service, grp)
    select id, rank, state, token, service, substr(job.staged_predecessors[1], 2) from jobs where token = job.token;
    perform reopen_7(array[waiting.id, job.id]);
  end if;
  update dedupes set token = job.token, earlier = latest.earlier, attempts = (given->'attempts')::integer,
    expires = job.expires, blob = job.blob, due = coalesce(job.due, now_ms) + 60000
  where id = latest.id;
  return job.token;
end$$;

create function "telepathine".try_insert_ids_7(ids text[]) returns boolean language plpgsql set lock_timeout = '1ms' as $$
begin
  insert into dedupes (id, due) select it, 0 from unnest(ids) it order by it on conflict do nothing;
  return true;
exception when lock_not_available then
  return false;
end$$;

create function "telepathine".dedupe_some_7(list jsonb, now_ms bigint) returns setof json language plpgsql as $$
declare
  missing text[] := array(select it->>'id' from jsonb_array_elements(list) it
    where (select true from dedupes where id = it->>'id') is null);
  given record;
  kept text;
  timeouts integer := 0;
begin
  if cardinality(missing) > 0 and try_insert_ids_7(missing) then missing := '{}'; end if;
  for given in select it, at - 1 as at from jsonb_array_elements(list) with ordinality listed(it, at) loop
    kept := null;
    if given.it->>'id' = any(missing) and not try_insert_ids_7(array[given.it->>'id']) then
      timeouts := timeouts + 1;
    else
      perform from dedupes where id = given.it->>'id' for update skip locked;
      if found then kept := dedupe_7(given.it, false, now_ms); end if;
    end if;
    return next json_build_array('deduped', given.at, kept);
    if kept is not null then return next json_build_array('ready', given.it->'service'); end if;
    exit when timeouts = 20;
  end loop;
end$$;

create function "telepathine".sweep_ids_7(now_ms bigint) returns boolean language plpgsql as $$
declare
  ids text[] := array(select id from dedupes where due <= now_ms order by due limit 1000 for update skip locked);
begin
  if cardinality(ids) = 0 then return false; end if;
  delete from dedupes latest where id = any(ids) and coalesce(
    (select true from jobs where token = latest.token and not state || '' in ('done', 'failed')),
    (select true from jobs where token = latest.earlier and not state || '' in ('done', 'failed'))) is null;
  update dedupes set due = now_ms + 3600000 where id = any(ids);
  return cardinality(ids) = 1000;
end$$;

create function "telepathine".mirror_7(job_id bigint, job_rank smallint, job_state text) returns boolean language plpgsql as $$
begin
  perform reopen_7(array[job_id]);
  if job_state in ('done', 'failed') then
    delete from grouped where id = job_id;
  else
    update grouped set rank = job_rank, state = job_state where id = job_id;
  end if;
  return found;
end$$;

create function "telepathine".mirror_all_7(job_ids bigint[], job_state text) returns void language plpgsql as $$
begin
  if job_state in ('done', 'failed') then
    perform reopen_7(job_ids);
    delete from grouped where id = any(job_ids);
  else
    update grouped set state = job_state where id = any(job_ids);
  end if;
end$$;

create function "telepathine".limits_differ_7(name bytea, share "telepathine".shares) returns boolean language plpgsql as $$
begin
  return exists(select from shares where service = name
    and (concurrency, group_concurrency) is distinct from (share.concurrency, share.group_concurrency));
end$$;

create function "telepathine".keep_slot_7(job "telepathine".jobs, now_ms bigint) returns void language plpgsql as $$
begin
  if not exists(select from shares where service = job.service and coalesce(concurrency, group_concurrency) is not null)
  then return; end if;
  delete from vacating where ctid = any(array(
    select ctid from vacating where service = job.service and expires <= now_ms for update skip locked));
  insert into vacating
  values (job.service, job.token, (select grp from grouped where id = job.id), job.holder, now_ms + 10000)
  on conflict (service, token) do update set grp = excluded.grp, holder = excluded.holder, expires = excluded.expires;
end$$;

create function "telepathine".vacancies_7(share "telepathine".shares) returns bigint language plpgsql as $$
begin
  if share.concurrency is null then return null; end if;
  return share.concurrency - (select count(*) from (
    select from takers, lateral (select from jobs
      where state = 'held' and holder = takers.holder and service = share.service offset 0) listed
    where service = share.service
    union all select from jobs where state = 'held' and holder < 'ffffffff-0000-0000-0000-000000000000' and service = share.service
    limit share.concurrency) held)
    - (select count(*) from vacating where service = share.service and expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint);
end$$;

create function "telepathine".group_vacancies_7(share "telepathine".shares, name text) returns integer language plpgsql as $$
begin
  if share.group_concurrency is null or coalesce(name, '') = '' then return 1000; end if;
  return share.group_concurrency - (select count(*) from (
    select from grouped where service = share.service and grp = name collate "C" and state = 'held'
    limit share.group_concurrency) held) - (select count(*) from vacating where service = share.service and expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint and grp = name collate "C");
end$$;

create function "telepathine".has_open_group_7(share "telepathine".shares) returns boolean language plpgsql as $$
declare
  at_rank smallint := 0;
  at_group text collate "C" := '';
begin
  loop
    at_group := (select grp from grouped where service = share.service and state = 'ready' and rank = at_rank
      and grp > at_group order by grp limit 1);
    if at_group is null then
      select rank, grp into at_rank, at_group from grouped where service = share.service and state = 'ready'
        and rank > at_rank and rank >= 33 order by rank, grp limit 1;
      if not found then return false; end if;
    end if;
    if group_vacancies_7(share, at_group) > 0 then return true; end if;
    at_group := skip_full_7(share, at_rank, at_group, '~');
  end loop;
end$$;

create function "telepathine".take_turns_7(name bytea, share "telepathine".shares, allowed bigint, also_claimed text, inout bytes_left integer,
  out places tid[], out ids bigint[]) returns record language plpgsql as $$
declare
  stored_turns text[] := (select turns from shares where service = name);
  last_turns text[] := coalesce(stored_turns, array_fill(''::text, array[11]));
  claimed text[] := array[also_claimed];
  at_rank integer := -1;
  at_group text collate "C";
  final_group text collate "C";
  has_wrapped boolean;
  is_first_round boolean;
  after_id bigint;
  vacant integer;
  job record;
  next_groups text[];
  next_ids bigint[];
  next_vacancies integer[];
  revisited integer;
begin
  places := '{}';
  ids := '{}';
  while cardinality(ids) < allowed and bytes_left > 0 loop
    at_rank := least(
      (select rank from jobs where service = name and state = 'ready' and rank > at_rank and rank <= 10
        order by rank limit 1),
      (select rank - 33 from grouped where service = name and state = 'ready'
        and rank > at_rank + 33 order by rank limit 1));
    exit when at_rank is null;
    final_group := last_turns[at_rank + 1];
    at_group := final_group;
    has_wrapped := false;
    is_first_round := true;
    next_groups := '{}';
    next_ids := '{}';
    next_vacancies := '{}';
    revisited := 0;
    while cardinality(ids) < allowed and bytes_left > 0 loop
      if is_first_round then
        at_group := (select grp from grouped where service = name and state = 'ready'
          and rank = at_rank + 33 and grp > at_group order by grp limit 1);
        is_first_round := not has_wrapped or (at_group <= final_group) is true;
        continue when not is_first_round;
        has_wrapped := has_wrapped or at_group is null;
        at_group := coalesce(at_group, '');
        after_id := 0;
        vacant := group_vacancies_7(share, at_group) - cardinality(array_positions(claimed, at_group));
        if vacant <= 0 then
          at_group := skip_full_7(share, at_rank + 33, at_group,
            case when has_wrapped then final_group else '~' end);
        end if;
      else
        revisited := revisited + 1;
        exit when revisited > cardinality(next_groups);
        at_group := next_groups[revisited];
        after_id := next_ids[revisited];
        vacant := next_vacancies[revisited];
      end if;
      continue when vacant <= 0;
      if at_group = '' then
        select ctid, id, length(bytes) as size into job from jobs
        where service = name and state = 'ready' and rank = at_rank and id > after_id
        order by id limit 1 for update skip locked;
      else
        select it.* into job from grouped, lateral (select ctid, id, length(bytes) as size from jobs
          where token = grouped.token and id + 0 = grouped.id and state || '' in ('ready') for update skip locked) it
        where service = name and state = 'ready' and rank = at_rank + 33
          and (grp, grouped.id) > (at_group, after_id) and grp <= at_group order by grp, grouped.id limit 1;
      end if;
      continue when not found;
      places := array_append(places, job.ctid);
      ids := array_append(ids, job.id);
      bytes_left := bytes_left - job.size;
      claimed := array_append(claimed, at_group);
      last_turns[at_rank + 1] := at_group;
      next_groups := array_append(next_groups, at_group);
      next_ids := array_append(next_ids, job.id);
      next_vacancies := array_append(next_vacancies, vacant - 1);
    end loop;
  end loop;
  if last_turns is distinct from stored_turns then
    insert into shares (service, turns) values (name, last_turns)
    on conflict (service) do update set turns = excluded.turns;
  end if;
end$$;

create function "telepathine".walk_full_7(share "telepathine".shares, at_rank integer, from_group text, to_group text, most integer,
  out highest text, out passed integer) returns record language plpgsql as $$
begin
  with recursive walk(reached) as (
    select from_group collate "C"
    union all select following.grp from walk, lateral (select grp from grouped where service = share.service and state = 'ready' and rank = at_rank
      and grp > reached and grp <= to_group collate "C" order by grp limit 1) following
    where (select count(*) from (select from grouped where service = share.service
  and grp = following.grp and state = 'held' limit share.group_concurrency) held) >= share.group_concurrency)
  select max(reached), count(*) - 1 into highest, passed from (select reached from walk limit most + 1) it;
end$$;

create function "telepathine".skip_full_7(share "telepathine".shares, at_rank integer, from_group text, to_group text) returns text language plpgsql as $$
declare
  now_ms bigint := (date_part('epoch', clock_timestamp()) * 1000)::bigint;
  walked record := walk_full_7(share, at_rank, from_group, to_group, 4);
  first_group text collate "C" := walked.highest;
  last_group text collate "C";
  open_group text collate "C";
begin
  if walked.passed < 4 then return first_group; end if;
  select least(highest, to_group collate "C") into last_group from full_ranges
  where service = share.service and rank = at_rank and lowest <= first_group and highest > first_group
    and expires between now_ms and (date_part('epoch', clock_timestamp()) * 1000)::bigint + 1000
  order by lowest desc limit 1;
  if not found then
    walked := walk_full_7(share, at_rank, first_group, to_group, null);
    if walked.passed >= 50 and not exists(select from processes where id < 'ffffffff-0000-0000-0000-000000000000') then
      delete from full_ranges where ctid = any(array(select ctid from full_ranges where service = share.service and rank = at_rank and expires < now_ms for update skip locked));
      insert into full_ranges values (share.service, at_rank, from_group, txid_current(), walked.highest,
        (date_part('epoch', clock_timestamp()) * 1000)::bigint + 1000) on conflict do nothing;
    end if;
    return walked.highest;
  end if;
  with first_open as (select grp from openings opening
    where service = share.service and rank = at_rank and grp > first_group and grp <= last_group and not (select count(*) from (select from grouped where service = share.service
  and grp = opening.grp and state = 'held' limit share.group_concurrency) held) >= share.group_concurrency
      and (select true from grouped where service = share.service and state = 'ready' and rank = at_rank and grp = opening.grp limit 1)
    order by grp limit 1),
  passed as (delete from openings where ctid = any(array(select ctid from openings where service = share.service and rank = at_rank and grp > first_group and grp <= last_group and grp < coalesce((table first_open), '~') for update skip locked)))
  select grp into open_group from first_open;
  if not found then return last_group; end if;
  return coalesce((select grp from grouped where service = share.service and state = 'ready' and rank = at_rank and grp > first_group and grp < open_group
    order by grp desc limit 1), first_group);
end$$;

create function "telepathine".reopen_7(job_ids bigint[]) returns void language plpgsql as $$
begin
  if (select true from full_ranges order by service limit 1) is null then return; end if;
  with ranges as materialized (select distinct service, rank from full_ranges),
  changed as materialized (select service, grp from grouped where id = any(job_ids))
  insert into openings select service, rank, grp, txid_current(), (date_part('epoch', clock_timestamp()) * 1000)::bigint + 3000
  from changed join ranges using (service)
  on conflict do nothing;
end$$;

create function "telepathine".find_head_7(name bytea, inout floors bigint[], out head_rank integer, out head_id bigint, out passed bigint) returns record language plpgsql as $$
declare
  ready_index oid := 'jobs_ready'::regclass;
  newest bigint;
begin
  if floors is null then
    passed := pg_stat_get_xact_tuples_returned(ready_index);
    select rank, id into head_rank, head_id from jobs where service = name and state = 'ready'
      and rank <= 10 order by rank, id limit 1;
    passed := pg_stat_get_xact_tuples_returned(ready_index) - passed;
    if passed <= 3000 then return; end if;
    floors := array_fill(0, array[11]);
  else
    for place in 0..10 loop
      select rank, id into head_rank, head_id from jobs
      where service = name and state = 'ready' and rank = place and id > floors[place + 1] order by rank, id limit 1;
      exit when found;
    end loop;
  end if;
  newest := nextval('serials');
  for place in 0..coalesce(head_rank, 10) loop
    floors[place + 1] := case when place = head_rank then head_id else newest end - 500;
  end loop;
end$$;

create function "telepathine".take_7(me uuid, wants jsonb, has_turn boolean, now_ms bigint) returns setof json language plpgsql as $$
declare
  want record;
  job record;
  head record;
  rule "telepathine".rules;
  share "telepathine".shares;
  is_shared boolean;
  vacant bigint;
  picked record;
  indexed_ids bigint[];
  quarantined_group text;
  next_due bigint;
  overdue text[];
  places tid[];
  last_rank integer;
  allowed bigint;
  taken integer;
  has_quarantined boolean;
  gap double precision;
  first_start double precision;
  rows_left integer := 1000;
  bytes_left integer := 1048576;
begin
  overdue := array(select late.token from jsonb_to_recordset(wants) as given(service bytea), lateral (
    select token from jobs where service = given.service and state in ('delayed', 'blocked') and due <= now_ms
    order by due, id limit 1000 for update skip locked) late limit 1000);
  if cardinality(overdue) > 0 then return query select * from promote_7(overdue, true, now_ms); end if;

  for want in select given.*, quarantined.id is not null as is_quarantining,
      coalesce(lowest.rank >= 33, false) as has_groups
    from jsonb_to_recordset(wants) as given(at integer, service bytea, count bigint, floors bigint[], taker uuid)
    left join lateral (select rank from jobs where service = given.service and state = 'ready' and rank >= 11
      order by rank desc, id desc limit 1) lowest on true
    left join lateral (select rank, id from jobs
      where has_turn and lowest.rank is not null
        and service = given.service and state = 'ready' and rank between 11 and 32
      order by rank, id limit 1) quarantined on true
    order by quarantined.rank, quarantined.id, given.at
  loop
    if rows_left <= 0 or bytes_left <= 0 then
      return next json_build_array('later', want.at, 0);
      continue;
    end if;
    select due into next_due from jobs where service = want.service and state in ('delayed', 'blocked')
    order by due, id limit 1;
    if next_due < now_ms and cardinality(overdue) < 1000 then
      next_due := least(now_ms + (now_ms - next_due) / 4, (select due from jobs
        where service = want.service and state in ('delayed', 'blocked') and due > now_ms order by due, id limit 1));
    end if;
    if next_due is not null then return next json_build_array('later', want.at, greatest(next_due - now_ms, 1)); end if;
    head := find_head_7(want.service, want.floors);
    if head.floors is not null then return next json_build_array('floors', want.at, head.floors, head.passed); end if;
    has_quarantined := want.is_quarantining and has_turn;
    continue when head.head_id is null and not has_quarantined and not want.has_groups;

    select * into rule from rules where service = want.service;
    continue when rule.is_paused;
    share := null;
    vacant := null;
    is_shared := want.has_groups;
    if rule.service is not null then
      select * into share from shares where service = want.service;
      if coalesce(share.concurrency, share.group_concurrency) is not null then
        is_shared := true;
        return next json_build_array('limited', want.at);
        continue when vacancies_7(share) <= 0;
        continue when head.head_id is null and not has_quarantined and not has_open_group_7(share);
      end if;
    end if;
    allowed := least(want.count, rows_left);
    gap := null;
    if rule.per_second is not null then
      select * into rule from rules where service = want.service and per_second is not null for update skip locked;
      if not found then
        return next json_build_array('later', want.at, 5);
        continue;
      end if;
      if rule.last_start > now_ms + 1000 then
        update rules set last_start = now_ms where service = want.service returning * into rule;
      end if;
      gap := 1000 / rule.per_second;
      first_start := rule.last_start + gap;
      if first_start < now_ms - 50 then first_start := least(now_ms, now_ms - 50 + gap); end if;
      if first_start > now_ms then
        return next json_build_array('later', want.at, ceil(first_start - now_ms));
        continue;
      end if;
      allowed := least(allowed, floor((now_ms - first_start) * least(rule.per_second, 1e9) / 1000) + 1);
    end if;
    if is_shared then
      if not pg_try_advisory_xact_lock('shares'::regclass::oid::integer, hashtext(want.service::text)) then
        return next json_build_array('later', want.at, 5);
        continue;
      end if;
      vacant := vacancies_7(share);
      continue when vacant <= 0;
      allowed := least(allowed, vacant);
    end if;

    places := '{}';
    indexed_ids := null;
    quarantined_group := null;
    if has_quarantined then
      select ctid, id, token, length(bytes) as size into job from jobs
      where service = want.service and state = 'ready' and rank between 11 and 32 and not exists(select from rules where service = want.service
          and (is_paused or (per_second is not null and gap is null) or limits_differ_7(service, share)))
        and group_vacancies_7(share, (select grp from grouped where id = jobs.id)) > 0
      order by rank, id limit 1 for update skip locked;
      has_quarantined := found;
    end if;
    if has_quarantined then
      places := array[job.ctid];
      indexed_ids := array[job.id];
      quarantined_group := (select grp from grouped where id = job.id);
      bytes_left := bytes_left - job.size;
      return next json_build_array('quarantined', job.token);
      has_turn := false;
    end if;
    last_rank := case when want.floors is null then 10 else head.head_rank end;
    if want.has_groups then
      picked := take_turns_7(want.service, share, allowed - cardinality(places), quarantined_group, bytes_left);
      if not exists(select from rules where service = want.service
          and (is_paused or (per_second is not null and gap is null) or limits_differ_7(service, share))) then
        places := places || picked.places;
        indexed_ids := picked.ids || indexed_ids;
        bytes_left := picked.bytes_left;
      end if;
    else
      for job in select ctid, length(bytes) as size from jobs
        where service = want.service and state = 'ready' and (rank, id) >= (head.head_rank, head.head_id)
          and rank <= last_rank and not exists(select from rules where service = want.service
          and (is_paused or (per_second is not null and gap is null) or limits_differ_7(service, share)))
        order by rank, id limit allowed - cardinality(places) for update skip locked
      loop
        places := array_append(places, job.ctid);
        bytes_left := bytes_left - job.size;
        exit when bytes_left <= 0;
      end loop;
    end if;
    taken := cardinality(places);
    return query with listed as (
      insert into takers select want.service, want.taker where taken > 0 on conflict do nothing),
    held as (
      update jobs set state = 'held', holder = want.taker, turn = turn + 1,
        is_parked = rank between 11 and 32,
        due = case when rank between 11 and 32 then now_ms else due end
      where ctid = any(places)
      returning rank, id, token, turn, attempt, is_doubtful, bytes)
    select json_build_array('job', want.at, token, id, turn, attempt, is_doubtful, gap is not null, bytes)
    from held order by case when want.has_groups then array_position(indexed_ids, id) end, rank, id;
    if indexed_ids is not null then perform mirror_all_7(indexed_ids, 'held'); end if;
    rows_left := rows_left - taken;
    if gap is not null and taken > 0 then
      update rules set last_start = first_start + (taken - 1) * gap, last_taker = me where service = want.service;
    end if;
    continue when taken = vacant;
    if taken = allowed or bytes_left <= 0 or has_quarantined or (taken > 0 and last_rank < 10) then
      return next json_build_array('later', want.at, greatest(ceil(first_start + taken * gap - now_ms), 0));
    end if;
  end loop;
end$$;

create function "telepathine".vacate_7(tokens text[]) returns setof json language plpgsql as $$
begin
  return query with freed as (delete from vacating where ctid = any(array(
    select (select ctid from vacating where service = jobs.service and token = jobs.token for update skip locked)
    from jobs where token = any(tokens))) returning service)
  select json_build_array('ready', service) from freed group by service;
end$$;

create function "telepathine".let_go_7(tokens text[]) returns setof json language plpgsql as $$
declare
  ended text[];
begin
  return query select * from vacate_7(tokens);
  with it as (update jobs set expires = null where token = any(tokens) and state || '' in ('failed') and holder is not null
    returning token) select array_agg(token) into ended from it;
  if ended is not null then return query select * from nudge_7(ended); end if;
end$$;

create function "telepathine".change_7(changes jsonb, keep bigint, now_ms bigint) returns setof json language plpgsql as $$
declare
  given record;
  job record;
  answer jsonb;
  settled text[];
  indexed_ids bigint[];
  unused boolean;
  finishes jsonb := (select jsonb_object_agg(it->>'token', it) from jsonb_array_elements(changes) it
    where it->>'kind' = 'finish');
  finished text[] := array(select jsonb_object_keys(finishes));
begin
  with ended as (
    update jobs set state = case when (finishes->token->'is_success')::boolean then 'done' else 'failed' end,
      outcome = (finishes->token->>'outcome')::bytea, bytes = null, holder = null, due = now_ms + keep
    where token = any(finished) and id + 0 = (finishes->token->'id')::bigint
      and state || '' in ('held', 'ready', 'delayed', 'blocked') returning token, id, rank)
  select coalesce(array_agg(token), '{}'), array_agg(id) filter (where rank >= 11)
  into settled, indexed_ids from ended;
  if indexed_ids is not null then perform mirror_all_7(indexed_ids, 'done'); end if;
  if cardinality(settled) < cardinality(finished) then
    return query select json_build_array('answer', token, 'dead') from jobs
    where token = any(finished) and id + 0 = (finishes->token->'id')::bigint and state || '' in ('dead');
    return query select * from let_go_7(finished);
  end if;

  if cardinality(finished) = jsonb_array_length(changes) then changes := '[]'; end if;
  for given in select * from jsonb_to_recordset(changes) as change(token text, id bigint, turn integer, kind text,
    outcome bytea, attempt integer, delay bigint, is_paced boolean, holder uuid)
    where kind <> 'finish' order by token collate "C"
  loop
    select state, service, attempt into job from jobs where token = given.token and id + 0 = given.id
      and turn = given.turn and holder = given.holder and state || '' in ('held', 'ready') for update;
    if not found then
      if given.kind in ('bury', 'requeue') then return query select * from let_go_7(array[given.token]); end if;
      if given.kind = 'vacate' then return query select * from vacate_7(array[given.token]); end if;
      continue;
    elsif given.kind = 'bury' then
      update jobs set state = 'dead', outcome = given.outcome, holder = null where token = given.token
      returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
      settled := array_append(settled, given.token);
      if job.attempt > 1 then delete from blobs where id = 'error-' || given.id; end if;
    elsif given.kind = 'requeue' then
      update jobs set state = case when given.delay > 0 then 'delayed' else 'ready' end, holder = null,
        due = now_ms + 1 + given.delay, attempt = given.attempt where token = given.token
      returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
      if given.outcome is not null then
        insert into blobs values ('error-' || given.id, now_ms + given.delay + keep, given.outcome)
        on conflict (id) do update set expires = excluded.expires, bytes = excluded.bytes;
      elsif given.attempt > job.attempt then
        delete from blobs where id = 'error-' || given.id;
      end if;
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
      answer := case when given.kind = 'check' then (examine_7(given.token, true)).readiness else '"ready"' end;
      if answer = '"waits"' then
        update jobs set state = 'blocked', holder = null, due = now_ms + 200 where token = given.token
        returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
        return next json_build_array('ready', job.service);
      end if;
      return next json_build_array('answer', given.token, answer);
    end if;
  end loop;
  return query select json_build_array('settled', token) from unnest(settled) token;
  return query select * from nudge_7(settled);
end$$;

create function "telepathine".reconcile_7(lowest uuid, highest uuid, known text[]) returns setof json language plpgsql as $$
declare
  strays text[] := array((select token from jobs where holder between lowest and highest and state = 'held'
    limit cardinality(known) + 10000) except select unnest(known));
begin
  return query with freed as (
    update jobs set state = 'ready', holder = null where token = any(array(
      select token from jobs where token = any(strays) and state || '' in ('held')
        and holder between lowest and highest for update skip locked))
    returning service, case when rank >= 11 then mirror_7(id, rank, state) end)
  select json_build_array('ready', service) from freed group by service;
  return query select json_build_array('cancelled', token, id) from jobs
  where token = any(known) and state || '' in ('failed') and holder is not null;
  if found then
    update jobs set expires = (date_part('epoch', clock_timestamp()) * 1000)::bigint + 10000 where token = any(array(select token from jobs
      where token = any(known) and state || '' in ('failed') and expires is not null for update skip locked));
  end if;
end$$;

create function "telepathine".renew_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  insert into "telepathine".processes as old values ((args->>'process')::uuid,
    array(select jsonb_array_elements_text(args->'peers')), (date_part('epoch', clock_timestamp()) * 1000)::bigint + 10000,
    (date_part('epoch', clock_timestamp()) * 1000)::bigint - coalesce((args->'behind')::bigint, 0))
  on conflict (id) do update set expires = excluded.expires, fence = excluded.fence,
    peers = case when args->'peers' is null then old.peers else excluded.peers end;
  perform restore_7();
end$$;

create function "telepathine".evict_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  gone uuid := args->>'process';
  why text := args->>'why';
  held text[];
  tokens text[];
  lost bigint[];
  last_begun bigint;
  requests bigint[];
begin
  perform from fences where process = gone for update;
  update processes set peers = '{}' where id = gone and (why <> 'expired' or expires <= (date_part('epoch', clock_timestamp()) * 1000)::bigint);
  if not found and exists(select from processes where id = gone) then return; end if;
  held := array(select token from jobs where holder between gone and (left(gone::text, -4) || 'ffff')::uuid and state = 'held' limit 1000);
  select coalesce(array_agg(token), '{}'), array_agg(id) filter (where is_lost),
    (array_agg(id order by due desc) filter (where is_lost and rank between 11 and 32))[1]
  into tokens, lost, last_begun from (
    select token, id, due, rank, why <> 'closed' and not is_parked as is_lost from jobs
    where token = any(held) and state || '' in ('held') order by token for update) locked;
  return query with freed as (
    update jobs set state = 'ready', is_doubtful = is_doubtful or why = 'expired',
      attempt = attempt + (why <> 'closed' and not is_parked)::integer,
      rank = case when id = any(lost) and (select true from losses where losses.id = jobs.id)
        then mod(rank, 11) + 11 * case when id = last_begun then 1 else 2 end
        else rank end
    where token = any(tokens) returning service, case when rank >= 11 then mirror_7(id, rank, state) end)
  select json_build_array('ready', service) from freed group by service;
  delete from blobs where id = any(array(select 'error-' || it from unnest(lost) it));
  return query with freed as (delete from vacating where ctid = any(array(
    select ctid from vacating where holder between gone and (left(gone::text, -4) || 'ffff')::uuid order by service, token for update skip locked))
    returning service)
  select json_build_array('ready', service) from freed group by service;
  insert into losses select unnest(lost) on conflict do nothing;
  requests := array(select id from locks where process = gone and id > coalesce((args->'from')::bigint, 0)
    order by process, id limit 1000);
  if cardinality(requests) > 0 then
    perform from counters where name = 'lock token' for update;
    return query with freed as (
      delete from locks where process = gone and id = any(requests) and (why <> 'refused' or token is null)
      returning name)
    select json_build_array('freed', name) from freed group by name;
  end if;
  if 1000 in (cardinality(held), cardinality(requests)) then
    return next json_build_object('next', args || jsonb_build_object('from', coalesce(requests[cardinality(requests)], (args->'from')::bigint, 0)));
  elsif why <> 'refused' then
    delete from processes where id = gone;
    delete from fences where process = gone;
    delete from takers where holder between gone and (left(gone::text, -4) || 'ffff')::uuid;
  end if;
end$$;

create function "telepathine".unlock_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  return query delete from locks where ctid = any(array(select ctid from locks
    where process = (args->>'process')::uuid and id = any(array(select jsonb_array_elements_text(args->'ids')::bigint))
    for update skip locked))
  returning to_json(id);
end$$;

create function "telepathine".sweep_7(now_ms bigint) returns setof json language plpgsql as $$
declare
  expired text[];
  overdue text[];
  has_blobs boolean;
begin
  perform from counters where name = 'sweep' for update skip locked;
  if not found then return; end if;
  update counters set value = nextval('serials') where name = 'serials' and value < nextval('serials') - 1000;
  expired := array(select token from jobs where state in ('done', 'failed') and due <= now_ms - 1500
    order by due limit 2000 for update skip locked);
  if cardinality(expired) > 0 then return query select * from forget_7(expired, 2621, now_ms); end if;
  delete from failures where token = any(array(select token from failures where due <= now_ms
    order by due limit 2000));
  if found then return next '["unswept"]'; end if;
  delete from openings where ctid = any(array(select ctid from openings where expires < now_ms for update skip locked));
  delete from full_ranges where ctid = any(array(select ctid from full_ranges where expires < now_ms - 60000 for update skip locked));
  has_blobs := sweep_blobs_7(now_ms - 2 * 1500);
  if sweep_items_7(now_ms) then return next '["unswept"]'; end if;
  if sweep_ids_7(now_ms) then return next '["unswept"]'; end if;
  overdue := array(select token from jobs where state in ('delayed', 'blocked') and due <= now_ms
    order by due limit 1000 for update skip locked);
  if cardinality(overdue) > 0 then return query select * from promote_7(overdue, true, now_ms); end if;
  if cardinality(expired) = 2000 or has_blobs or cardinality(overdue) = 1000 then
    return next '["unswept"]';
  end if;
end$$;

create function "telepathine".lock_7(me uuid, ended bigint[], tried jsonb, now_ms bigint) returns setof json language plpgsql as $$
declare
  request record;
  head "telepathine".locks;
  room integer := 1000;
begin
  if cardinality(ended) > 0 then
    perform from counters where name = 'lock token' for update;
    return query with freed as (delete from locks where process = me and id = any(ended) returning name)
    select json_build_array('freed', name) from freed group by name;
  end if;
  for request in select * from jsonb_to_recordset(tried) as given(id bigint, name bytea, is_once boolean) loop
    select * into head from locks where name = request.name order by turn limit 1;
    if head.process <> me and (select expires from processes where id = head.process) > now_ms then
      continue when request.is_once;
      return query select json_build_array('behind', id, head.turn, (select count(*) from (select from locks
        where name = own.name and turn < own.turn order by turn limit 100) it))
      from locks own where process = me and id = request.id;
      continue when found;
    end if;

    perform from counters where name = 'lock token' for update;
    insert into locks values (me, request.id, request.name, nextval('serials')) on conflict do nothing;
    loop
      select * into head from locks where name = request.name order by turn limit 1;
      exit when head.process = me or (select expires from processes where id = head.process) > now_ms;
      if room = 0 then
        return next json_build_array('freed', request.name);
        exit;
      end if;
      delete from locks where process = head.process and id = head.id;
      room := room - 1;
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
end$$;

create function "telepathine".step_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  me uuid := args->>'process';
  own_number bigint := args->'number';
  is_look boolean := args->'is_look';
  now_ms bigint;
  fence bigint;
  unstaged record;
  staged "telepathine".inbox[] := '{}';
  added "telepathine".inbox[] := '{}';
  is_intact boolean;
  is_leased boolean;
  may_have_staged boolean := true;
  may_have_nudges boolean := true;
  watched record;
  bytes_left integer := 1048576;
  ended bigint[] := '{}';
  known bigint[];
  owned bigint[];
begin
  if args->'ended_locks'->0 is not null then
    ended := array(select jsonb_array_elements_text(args->'ended_locks')::bigint);
  end if;
  if is_look or args->'jobs'->0 is not null or cardinality(ended) > 0
    or (args->'wants' is not null) or (args->'changes' is not null) or (args->'deduped' is not null) or (args->'tried_locks' is not null)
  then
    select number into fence from fences where process = me for update;
    if fence >= own_number then return; end if;
    if is_look or fence is null then
      insert into fences as old values (me, own_number)
      on conflict (process) do update set number = excluded.number where old.number < excluded.number;
      if not found then return; end if;
    end if;
    select nextval('serials') > (select value from counters where name = 'serials'),
      exists(select from processes where id = me and expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint + 2000),
      (select true from inbox order by id limit 1) is not null,
      (select true from nudges order by id limit 1) is not null
    into is_intact, is_leased, may_have_staged, may_have_nudges;
    if is_look or is_intact is not true then perform restore_7(); end if;
    if not is_leased then perform from renew_7(args, null); end if;
  end if;
  now_ms := (date_part('epoch', clock_timestamp()) * 1000)::bigint;

  if may_have_staged then
    unstaged := unstage_7();
    staged := unstaged.staged;
    if unstaged.has_more then return next '["again"]'; end if;
  end if;
  if args->'jobs'->0 is not null then
    added := parse_7(args->'jobs', now_ms);
    return next json_build_array('added', added[1].id);
  end if;
  if cardinality(staged) + cardinality(added) > 0 then
    return query select * from admit_7(staged, added, true, now_ms);
  end if;
  if (args->'changes' is not null) then
    return query select * from change_7(args->'changes', (args->'keep')::bigint, now_ms);
  end if;
  if (args->'deduped' is not null) then return query select * from dedupe_some_7(args->'deduped', now_ms); end if;

  if is_look then
    return query select * from reconcile_7((args->'compared'->>0)::uuid, (args->'compared'->>1)::uuid,
      array(select jsonb_array_elements_text(args->'held')));
    return query select json_build_array('lease', id, expires - now_ms) from processes
    where expires < now_ms + 2000 and pg_postmaster_start_time() < now() - interval '10000 ms';
    return query select json_build_array('lease', process, 0) from fences
    where (select true from processes where id = process) is null;
  end if;
  if (args->'sweeps' is not null) then return query select * from sweep_7(now_ms); end if;
  if may_have_nudges then return query select * from follow_nudges_7(now_ms); end if;
  if (args->'wants' is not null) then
    return query select * from take_7(me, args->'wants', (args->'has_turn')::boolean, now_ms);
  end if;

  if args->'reads'->0 is not null then
    for watched in select token, outcome from jobs
      where token = any(array(select jsonb_array_elements_text(args->'reads'))) and outcome is not null
    loop
      return next json_build_array('outcome', watched.token, case when bytes_left > 0 then watched.outcome end);
      bytes_left := greatest(bytes_left - length(watched.outcome), 0);
    end loop;
  end if;

  if is_look then
    known := array(select jsonb_array_elements_text(args->'known_locks')::bigint);
    owned := array(select id from locks where process = me and id >= coalesce((args->'locks_from')::bigint, 0)
      and id < coalesce((args->'locks_below')::bigint, 9007199254740991)
      order by process, id limit cardinality(known) + 10000);
    ended := ended || array(select unnest(owned) except select unnest(known));
    return query select json_build_array('unknown', request)
    from (select unnest(known) except select unnest(owned)) it(request)
    where (select true from locks where process = me and id = request) is null;
  end if;
  if cardinality(ended) > 0 or (args->'tried_locks' is not null) then
    return query select * from lock_7(me, ended, args->'tried_locks', now_ms);
  end if;
end$$;

create function "telepathine".has_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  return query select to_json(job) from jsonb_array_elements_text(args) job
  where coalesce((select true from jobs where token = job), (select true from inbox where token = job limit 1));
end$$;

create function "telepathine".unstage_tokens_7(tokens text[]) returns "telepathine".inbox[] language plpgsql as $$
declare
  staged "telepathine".inbox[];
begin
  with moved as (delete from inbox where token = any(tokens) returning inbox)
  select array_agg(inbox order by (inbox).id) into staged from moved;
  return staged;
end$$;

create function "telepathine".abort_7(args jsonb, outcome_bytes bytea) returns setof json language plpgsql as $$
declare
  now_ms bigint := (date_part('epoch', clock_timestamp()) * 1000)::bigint;
  staged "telepathine".inbox[];
  job "telepathine".jobs;
  unused boolean;
begin
  staged := unstage_tokens_7(array[args->>'token']);
  if staged is not null then return query select * from admit_7(staged, '{}', false, now_ms); end if;
  select * into job from jobs where token = args->>'token' for update;
  if not found or job.state in ('done', 'failed') or (job.state = 'dead') <> (args->'is_dead')::boolean then
    return;
  end if;
  if job.state = 'held' then perform keep_slot_7(job, now_ms); end if;
  update jobs set state = 'failed', outcome = outcome_bytes, bytes = null, due = now_ms + (args->'keep')::bigint,
    expires = case when job.state = 'held' then now_ms + 10000 end
  where token = job.token returning case when rank >= 11 then mirror_7(id, rank, state) end into unused;
  if job.attempt > 1 then delete from blobs where id = 'error-' || job.id; end if;
  return next json_build_array('aborted', job.bytes, job.holder is not null, args->'at');
  return next json_build_array('settled', job.token);
  return query select * from nudge_7(array[job.token]);
end$$;

create function "telepathine".abort_some_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  chosen jsonb[];
  given jsonb;
  staged "telepathine".inbox[];
begin
  chosen := array(with sized as materialized (
    select it, at - 1 as at, coalesce((select length(bytes) + 400 * coalesce(cardinality(predecessors), 0)
      from inbox where token = it->>'token' limit 1),
      (select length(bytes) from jobs where token = it->>'token'), 0) as size
    from jsonb_array_elements(args) with ordinality list(it, at) where at <= 200)
    select it || jsonb_build_object('at', at)
    from (select *, sum(size) over (order by at) - size as earlier from sized) summed
    where earlier < 1048576 order by it->>'token' collate "C", at);
  perform restore_7();
  staged := unstage_tokens_7(array(select it->>'token' from unnest(chosen) it));
  if staged is not null then
    return query select * from admit_7(staged, '{}', true, (date_part('epoch', clock_timestamp()) * 1000)::bigint);
    if exists(select from inbox where id = staged[1].id) then return; end if;
  end if;
  foreach given in array chosen loop
    return next json_build_array('tried', given->'at');
    if exists(select from jobs where token = given->>'token' and state || '' in ('ready', 'delayed', 'blocked')) then
      perform from jobs where token = given->>'token' for update skip locked;
      if not found then
        return next json_build_array('locked', given->'at');
        continue;
      end if;
    end if;
    return query select * from abort_7(given, (given->>'outcome')::bytea);
  end loop;
end$$;

create function "telepathine".revive_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  perform from jobs where token = args->>'token' for update skip locked;
  return query with revived as (
    update jobs set state = 'ready', attempt = 1, outcome = null, rank = mod(rank, 11)
      + case when rank >= 11 and (select true from grouped where grouped.id = jobs.id)
        then 33 else 0 end
    where token = args->>'token' and state || '' in ('dead') returning id, service, case when rank >= 11 then mirror_7(id, rank, state) end),
  forgotten as (delete from losses where id = (select id from revived))
  select json_build_array('ready', service) from revived;
  if not found then return; end if;
  return query select * from promote_7(array(select token from jobs
    where token = any(array_append(array(select waiter::text from links where predecessor = args->>'token'
        order by waiter limit 1000), args->>'token'))
      and state || '' in ('ready') and since is not null and expires is distinct from 9007199254740991
    for update skip locked), true, (date_part('epoch', clock_timestamp()) * 1000)::bigint);
end$$;

create function "telepathine".rules_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  return query select case when row_number() over (order by service) > 10000
    then json_build_object('next', args || jsonb_build_object('from', service)) else json_build_array(service, is_paused, per_second,
      (select json_build_array(concurrency, group_concurrency) from shares where shares.service = rules.service)) end
  from rules where service >= coalesce((args->>'from')::bytea, '')
  order by service limit 10001;
end$$;

create function "telepathine".set_rule_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  name bytea := args->>'service';
begin
  insert into rules as old (service, is_paused, per_second)
  values (name, (args->>'is_paused')::boolean is true, (args->>'per_second')::double precision)
  on conflict (service) do update set
    is_paused = case when (args->'is_paused' is not null) then excluded.is_paused else old.is_paused end,
    per_second = case when (args->'per_second' is not null) then excluded.per_second else old.per_second end;
  if (args->'concurrency' is not null) or (args->'group_concurrency' is not null) then
    insert into shares as old (service, concurrency, group_concurrency)
    values (name, (args->>'concurrency')::integer, (args->>'group_concurrency')::integer)
    on conflict (service) do update set
      concurrency = case when (args->'concurrency' is not null) then excluded.concurrency else old.concurrency end,
      group_concurrency = case when (args->'group_concurrency' is not null) then excluded.group_concurrency
        else old.group_concurrency end;
  end if;
  delete from rules where service = name and not is_paused and per_second is null
    and not exists(select from shares where service = name and coalesce(concurrency, group_concurrency) is not null);
  return next json_build_array('ready', name);
end$$;

create function "telepathine".refund_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
begin
  update rules set last_start = last_start - 1000 / per_second
  where service = (args->>'service')::bytea and last_taker = (args->>'process')::uuid and per_second is not null;
end$$;

create function "telepathine".empty_inbox_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  staged "telepathine".inbox[] := (unstage_7()).staged;
begin
  if cardinality(staged) > 0 then return query select * from admit_7(staged, '{}', true, (date_part('epoch', clock_timestamp()) * 1000)::bigint); end if;
end$$;

create function "telepathine".depths_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  most bigint := 20000;
  from_all jsonb := coalesce(args->'from',
    '{"ready": ["", -1, -1], "later": ["", -1, -1], "dead": ["", -1], "inbox": -1}'::jsonb
      || jsonb_build_object('held', '00000000000000000000000000000000'));
  held_above uuid := from_all->>'held';
  held_up_to uuid := (select holder from jobs where state = 'held' and holder > held_above
    order by holder offset 9999 limit 1);
begin
  return query with
  ready as materialized (select service, rank, id from jobs where state = 'ready' and (service, rank, id) > ((from_all->'ready'->>0)::bytea, (from_all->'ready'->>1)::smallint, (from_all->'ready'->>2)::bigint)
    order by service, rank, id limit most),
  later as materialized (select service, due, id from jobs where state in ('delayed', 'blocked') and (service, due, id) > ((from_all->'later'->>0)::bytea, (from_all->'later'->>1)::bigint, (from_all->'later'->>2)::bigint)
    order by service, due, id limit most),
  dead as materialized (select service, id from jobs where state = 'dead' and (service, id) > ((from_all->'dead'->>0)::bytea, (from_all->'dead'->>1)::bigint)
    order by service, id limit most),
  staged as materialized (select id, service, (due is null and predecessors is null)::integer as is_ready from inbox
    where id > (from_all->>'inbox')::bigint order by id limit most),
  rest as (select jsonb_strip_nulls(jsonb_build_object(
    'ready', (select jsonb_build_array(service, rank, id) from ready offset most - 1),
    'later', (select jsonb_build_array(service, due, id) from later offset most - 1),
    'dead', (select jsonb_build_array(service, id) from dead offset most - 1),
    'held', held_up_to,
    'inbox', (select id from staged offset most - 1))) as positions)
  select json_build_array(service, sum(waiting), sum(delayed), sum(running), sum(dead)) from (
    select service, count(*), 0, 0, 0 from ready group by service
    union all select service, 0, count(*), 0, 0 from later group by service
    union all select service, 0, 0, count(*), 0 from jobs
      where state = 'held' and holder > held_above and holder <= coalesce(held_up_to, 'ffffffffffffffffffffffffffffffff') group by service
    union all select service, 0, 0, 0, count(*) from dead group by service
    union all select service, is_ready, 1 - is_ready, 0, 0 from staged
  ) counts(service, waiting, delayed, running, dead) group by service
  union all select json_build_object('next', args || jsonb_build_object('from', positions)) from rest where positions <> '{}';
end$$;

create function "telepathine".list_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  name bytea := args->>'service';
  most integer := args->>'limit';
  from_first bigint := coalesce((args->'from'->0)::bigint, -1);
  from_second bigint := coalesce((args->'from'->1)::bigint, -1);
  held_above uuid := coalesce(args->>'above', '00000000000000000000000000000000');
  held_up_to uuid;
  listed refcursor;
  job record;
  sent integer := 0;
  bytes_left integer := 1048576;
begin
  case args->>'state'
  when 'waiting' then
    open listed for select json_build_array(token, bytes, rank || '-' || id, attempt) as it,
      jsonb_build_array(rank, id) as place from jobs
    where service = name and state = 'ready' and (rank, id) > (from_first, from_second) order by rank, id limit most;
  when 'delayed' then
    open listed for select json_build_array(token, bytes, due || '-' || id, attempt, due) as it,
      jsonb_build_array(due, id) as place from jobs
    where service = name and state in ('delayed', 'blocked') and (due, id) > (from_first, from_second)
    order by due, id limit most;
  when 'dead' then
    open listed for select json_build_array(token, bytes, id::text, null, null, outcome) as it,
      jsonb_build_array(id) as place from jobs
    where service = name and state = 'dead' and id > from_first order by id limit most;
  else
    held_up_to := coalesce((args->>'up_to')::uuid, (select holder from jobs where state = 'held' and holder > held_above
    order by holder offset 9999 limit 1), 'ffffffffffffffffffffffffffffffff');
    args := args || jsonb_build_object('up_to', held_up_to);
    open listed for select json_build_array(token, bytes, id::text) as it, jsonb_build_array(id) as place from (
      select token, bytes, id from jobs where state = 'held' and holder > held_above and holder <= held_up_to
        and service = name and id > from_first
      order by id offset 0) held;
  end case;
  loop
    fetch listed into job;
    exit when not found;
    return next job.it;
    sent := sent + 1;
    bytes_left := greatest(bytes_left - octet_length(job.it::text) / 2, 0);
    if sent = 1000 or bytes_left = 0 then
      return next json_build_object('next', args || jsonb_build_object('from', job.place, 'limit', most - sent));
      close listed;
      return;
    end if;
  end loop;
  close listed;
  if held_up_to < 'ffffffffffffffffffffffffffffffff' then
    args := args - 'from' - 'up_to';
    return next json_build_object('next', args || jsonb_build_object('above', held_up_to));
  end if;
end$$;

create function "telepathine".read_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  given record;
  stored record;
  bytes_left integer := 1048576;
begin
  for given in select * from jsonb_to_recordset(args) as place(grp bytea, key bytea) loop
    select revision, bytes into stored from entries where grp = given.grp and key = given.key;
    return next json_build_array(stored.revision, stored.bytes);
    bytes_left := bytes_left - coalesce(length(stored.bytes), 0);
    exit when bytes_left <= 0;
  end loop;
end$$;

create function "telepathine".read_group_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  stored record;
  sent integer := 0;
  bytes_left integer := 1048576;
begin
  for stored in select key, revision, bytes from entries
    where grp = (args->>'grp')::bytea and key >= coalesce((args->>'from')::bytea, '') order by grp, key
  loop
    if sent = 1000 or bytes_left = 0 then
      return next json_build_object('next', args || jsonb_build_object('from', stored.key));
      return;
    end if;
    return next json_build_array(stored.key, stored.revision, stored.bytes);
    sent := sent + 1;
    bytes_left := greatest(bytes_left - length(stored.bytes), 0);
  end loop;
end$$;

create function "telepathine".replace_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  given record;
  next_revision bigint;
  removed_records integer := 0;
begin
  perform restore_7();
  for given in select * from jsonb_to_recordset(args) as replacement(at integer, grp bytea, key bytea, revision bigint,
    bytes bytea, jobs jsonb) order by grp, key, at
  loop
    next_revision := 0;
    if given.bytes is null and given.revision = 0 then
      continue when exists(select from entries where grp = given.grp and key = given.key);
    elsif given.bytes is null then
      delete from entries where grp = given.grp and key = given.key and revision = given.revision;
      continue when not found;
      if given.grp = '' then removed_records := removed_records + 1; end if;
    else
      if given.revision = 0 then
        insert into entries values (given.grp, given.key, 0, 0, '') on conflict do nothing;
      end if;
      update entries set revision = nextval('serials'), made_by = txid_current(), bytes = given.bytes
      where grp = given.grp and key = given.key and revision = given.revision returning revision into next_revision;
      continue when not found;
    end if;
    if given.jobs is not null then insert into inbox select * from unnest(parse_7(given.jobs, (date_part('epoch', clock_timestamp()) * 1000)::bigint)); end if;
    return next json_build_array(given.at, next_revision);
  end loop;
  if removed_records > 0 then
    update counters set value = value + removed_records where name = 'removed records';
  end if;
end$$;

create function "telepathine".record_changes_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  first_key bytea := coalesce(args->>'from', '');
  next_key bytea;
  mark text := coalesce(args->>'new_mark', (select value || ' ' || extract(epoch from pg_postmaster_start_time())
    || '/' || txid_current_snapshot() from counters where name = 'removed records'));
  seen txid_snapshot;
  present txid_snapshot := split_part(mark, '/', 2);
begin
  if mark is null then return; end if;
  if split_part(mark, '/', 1) is distinct from split_part(args->>'mark', '/', 1) then
    return next json_build_array(mark, null);
    return;
  end if;
  seen := split_part(args->>'mark', '/', 2);
  next_key := (select key from entries where grp = '' and key >= first_key order by grp, key
    offset 10000 limit 1);
  return next json_build_array(mark, array(select key from entries
    where grp = '' and key >= first_key and key < coalesce(next_key, decode('ff', 'hex'))
      and txid_visible_in_snapshot(made_by, present) and not txid_visible_in_snapshot(made_by, seen)));
  if next_key is not null then return next json_build_object('next', args || jsonb_build_object('from', next_key, 'new_mark', mark)); end if;
end$$;

create procedure "telepathine".read_items_7(keys bytea[], inout it text) language plpgsql as $$
declare
  pair bytea[]; item text; results text[]; room integer := 2097152;
  unused text := set_config('enable_seqscan', 'off', true) || set_config('lock_timeout', '3s', true);
  now_ms bigint := (date_part('epoch', clock_timestamp()) * 1000)::bigint;
begin
  foreach pair slice 1 in array keys loop
    select concat(revision, ' ', expires, ' ', encode(bytes, 'hex'))
    into item from "telepathine".items where store = pair[1] and key = pair[2] and (expires > now_ms) is not false;
    results := array_append(results, item);
    room := room - coalesce(octet_length(item), 0);
    exit when room <= 0;
  end loop;
  it := array_to_string(results, ',', '');
  if octet_length(it) > 16384 then
    commit;
    perform set_config('tcp_user_timeout', '10000', true);
  end if;
end$$;

create procedure "telepathine".write_items_7(keys bytea[], changes bigint[], payload bytea, inout it text) language plpgsql as $$
declare
  unused text;
  pair bytea[]; item text; results text[]; room integer := 2097152; at integer := 0;
begin
  if current_setting('transaction_isolation') <> 'read committed' then
    commit;
    set transaction isolation level read committed;
  end if;
  unused := set_config('enable_seqscan', 'off', true) || set_config('lock_timeout', '3s', true);
  foreach pair slice 1 in array keys loop
    at := at + 1;
    if changes[at][5] is null then
      delete from "telepathine".items
      where store = pair[1] and key = pair[2] and revision = coalesce(changes[at][1], revision) and case when items.claim is null or changes[at][2] <= items.claim then true
  else items.claim_ends <= (date_part('epoch', clock_timestamp()) * 1000)::bigint end and case when items.expires is null then true else items.expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint end;
    elsif changes[at][1] > 0 then
      update "telepathine".items
      set revision = txid_current(), expires = changes[at][3], bytes = substr(payload, changes[at][4]::integer, changes[at][5]::integer), claim = null
      where store = pair[1] and key = pair[2] and revision = changes[at][1] and case when items.claim is null or changes[at][2] <= items.claim then true
  else items.claim_ends <= (date_part('epoch', clock_timestamp()) * 1000)::bigint end and case when items.expires is null then true else items.expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint end;
    else
      insert into "telepathine".items values (pair[1], pair[2], txid_current(), changes[at][3], substr(payload, changes[at][4]::integer, changes[at][5]::integer))
      on conflict (store, key) do update
      set revision = excluded.revision, expires = excluded.expires, bytes = excluded.bytes
      where changes[at][1] is null and case when items.claim is null or changes[at][2] <= items.claim then true
  else items.claim_ends <= (date_part('epoch', clock_timestamp()) * 1000)::bigint end or not case when items.expires is null then true else items.expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint end;
    end if;
    if found then
      results := array_append(results, 'done');
      continue;
    end if;
    if changes[at][2] is not null and changes[at][1] is not null then
      update "telepathine".items set claim = changes[at][2], claim_ends = (date_part('epoch', clock_timestamp()) * 1000)::bigint + 1000 where store = pair[1] and key = pair[2] and case when items.claim is null or changes[at][2] <= items.claim then true
  else items.claim_ends <= (date_part('epoch', clock_timestamp()) * 1000)::bigint end;
    end if;
    if room <= 0 then
      results := array_append(results, 'unread');
    else
      select concat(revision, ' ', expires, ' ', encode(bytes, 'hex'))
    into item from "telepathine".items where store = pair[1] and key = pair[2] and case when items.expires is null then true else items.expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint end;
    results := array_append(results, item);
    room := room - coalesce(octet_length(item), 0);
    end if;
  end loop;
  it := array_to_string(results, ',', '');
  unused := set_config('client_min_messages', 'warning', true);
  commit;
  if octet_length(it) > 16384 then
    commit;
    perform set_config('tcp_user_timeout', '10000', true);
  end if;
end$$;

create function "telepathine".page_items_7(args jsonb, payload bytea) returns setof json language plpgsql
set search_path = "telepathine", pg_temp
set lock_timeout = '3s'
set bytea_output = hex
set plan_cache_mode = force_generic_plan
set jit = off
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_incremental_sort = off
as $$
declare
  name bytea := args->>'store';
  first_key bytea := args->>'from';
  end_key bytea := (args->>'prefix')::bytea || decode('ff', 'hex');
  clears boolean := args->'clears';
  stored record;
  listed bytea[] := '{}';
  next_key bytea;
  room integer := 1000;
  bytes_left integer := 16777216;
begin
  for stored in select key, length(bytes) as size, case when items.expires is null then true else items.expires > (date_part('epoch', clock_timestamp()) * 1000)::bigint end as is_live from items
    where store = name and key >= first_key and key < end_key order by store, key
  loop
    if room = 0 or bytes_left <= 0 then
      next_key := stored.key;
      exit;
    end if;
    room := room - 1;
    if clears then
      delete from items where store = name and key = stored.key;
      bytes_left := bytes_left - stored.size;
    elsif stored.is_live then
      listed := listed || stored.key;
    end if;
  end loop;
  return next json_build_array(next_key, listed);
end$$;

create function "telepathine".sweep_items_7(now_ms bigint) returns boolean language plpgsql as $$
declare
  stored record;
  room integer := 2000;
  bytes_left integer := 16777216;
begin
  for stored in select store, key, length(bytes) as size from items where expires <= now_ms
    order by expires for update skip locked
  loop
    delete from items where store = stored.store and key = stored.key;
    room := room - 1;
    bytes_left := bytes_left - stored.size;
    if room = 0 or bytes_left <= 0 then return true; end if;
  end loop;
  return false;
end$$;

create procedure "telepathine".enqueue_7(args text, payload bytea, inout it text) language plpgsql as $$
declare
  given jsonb := args;
  deduped text := given->'jobs'->0->>'id';
begin
  if deduped is null then
    select json_build_object('unknown', coalesce(json_agg(r) filter (where json_typeof(r) = 'string'), '[]'),
      'earlier', json_agg(r) filter (where json_typeof(r) = 'array') -> 0)
    into it from "telepathine".stage_7(given, payload) r;
  else
    insert into "telepathine".dedupes as old (id, due) values (deduped, 0) on conflict (id) do update set due = old.due;
    it := json_build_object('unknown', '[]'::json, 'token', (select * from "telepathine".stage_7(given, payload)));
  end if;
end$$;

create procedure "telepathine".call_7(name text, args text, payload bytea, inout it text) language plpgsql as $$
declare
  unused text;
  
begin
  if current_setting('transaction_isolation') <> 'read committed' then
    commit;
    set transaction isolation level read committed;
  end if;
  case name
  when 'step' then select string_agg(r::text, ',') into it from "telepathine".step_7(args::jsonb, payload) r;
  when 'put_blob' then select string_agg(r::text, ',') into it from "telepathine".put_blob_7(args::jsonb, payload) r;
  when 'blob' then select string_agg(r::text, ',') into it from "telepathine".blob_7(args::jsonb, payload) r;
  when 'place' then select string_agg(r::text, ',') into it from "telepathine".place_7(args::jsonb, payload) r;
  when 'stage' then select string_agg(r::text, ',') into it from "telepathine".stage_7(args::jsonb, payload) r;
  when 'renew' then select string_agg(r::text, ',') into it from "telepathine".renew_7(args::jsonb, payload) r;
  when 'evict' then select string_agg(r::text, ',') into it from "telepathine".evict_7(args::jsonb, payload) r;
  when 'unlock' then select string_agg(r::text, ',') into it from "telepathine".unlock_7(args::jsonb, payload) r;
  when 'has' then select string_agg(r::text, ',') into it from "telepathine".has_7(args::jsonb, payload) r;
  when 'abort_some' then select string_agg(r::text, ',') into it from "telepathine".abort_some_7(args::jsonb, payload) r;
  when 'revive' then select string_agg(r::text, ',') into it from "telepathine".revive_7(args::jsonb, payload) r;
  when 'rules' then select string_agg(r::text, ',') into it from "telepathine".rules_7(args::jsonb, payload) r;
  when 'set_rule' then select string_agg(r::text, ',') into it from "telepathine".set_rule_7(args::jsonb, payload) r;
  when 'refund' then select string_agg(r::text, ',') into it from "telepathine".refund_7(args::jsonb, payload) r;
  when 'empty_inbox' then select string_agg(r::text, ',') into it from "telepathine".empty_inbox_7(args::jsonb, payload) r;
  when 'depths' then select string_agg(r::text, ',') into it from "telepathine".depths_7(args::jsonb, payload) r;
  when 'list' then select string_agg(r::text, ',') into it from "telepathine".list_7(args::jsonb, payload) r;
  when 'read' then select string_agg(r::text, ',') into it from "telepathine".read_7(args::jsonb, payload) r;
  when 'read_group' then select string_agg(r::text, ',') into it from "telepathine".read_group_7(args::jsonb, payload) r;
  when 'replace' then select string_agg(r::text, ',') into it from "telepathine".replace_7(args::jsonb, payload) r;
  when 'record_changes' then select string_agg(r::text, ',') into it from "telepathine".record_changes_7(args::jsonb, payload) r;
  when 'page_items' then select string_agg(r::text, ',') into it from "telepathine".page_items_7(args::jsonb, payload) r;
  end case;
  it := '[' || coalesce(it, '') || ']';
  unused := set_config('client_min_messages', 'warning', true);
  commit;
  if octet_length(it) > 16384 then
    commit;
    perform set_config('tcp_user_timeout', '10000', true);
  end if;
end$$;


declare
  outdated oid[];
  routine record;
  rejection text := $rejection$language plpgsql as $$begin
  raise using message = 'the schema "telepathine" no longer has the functions that this process calls: '
    || 'restart it with telepathine 2.0.0 or later';
end$$$rejection$;
begin
outdated := array(select to_regprocedure('"telepathine".' || signature) from (
  select unnest(array[
    'abort(jsonb,bytea)',
    'blob(jsonb,bytea)',
    'depths(jsonb,bytea)',
    'evict(jsonb,bytea)',
    'has(jsonb,bytea)',
    'list(jsonb,bytea)',
    'peers(jsonb,bytea)',
    'put_blob(jsonb,bytea)',
    'read(jsonb,bytea)',
    'read_group(jsonb,bytea)',
    'record_changes(jsonb,bytea)',
    'refund(jsonb,bytea)',
    'replace(jsonb,bytea)',
    'revive(jsonb,bytea)',
    'rules(jsonb,bytea)',
    'set_rule(jsonb,bytea)',
    'stage(jsonb,bytea)',
    'step(jsonb,bytea)'])
  union all select unnest(array[
    'take(uuid,jsonb,bigint)',
    'admit("telepathine".inbox[],bigint)',
    'change(uuid,jsonb,bigint,bigint)',
    'empty_inbox()',
    'follow_nudges(bigint)',
    'forget(text[])',
    'lock(uuid,bigint[],jsonb,bigint)',
    'nudge(text[])',
    'parse(jsonb,bigint)',
    'promote(text[],bigint)',
    'readiness(text)',
    'reconcile(uuid,text[])',
    'sweep(bigint)'])
  where to_regprocedure('"telepathine".take(uuid,jsonb,bigint)') is not null
  union all select replace(signature, '(', suffix || '(') from unnest(array[
    'abort(jsonb,bytea)',
    'blob(jsonb,bytea)',
    'depths(jsonb,bytea)',
    'evict(jsonb,bytea)',
    'has(jsonb,bytea)',
    'list(jsonb,bytea)',
    'peers(jsonb,bytea)',
    'put_blob(jsonb,bytea)',
    'read(jsonb,bytea)',
    'read_group(jsonb,bytea)',
    'record_changes(jsonb,bytea)',
    'refund(jsonb,bytea)',
    'replace(jsonb,bytea)',
    'revive(jsonb,bytea)',
    'rules(jsonb,bytea)',
    'set_rule(jsonb,bytea)',
    'stage(jsonb,bytea)',
    'step(jsonb,bytea)',
    'abort_some(jsonb,bytea)',
    'empty_inbox(jsonb,bytea)',
    'page_items(jsonb,bytea)',
    'place(jsonb,bytea)',
    'renew(jsonb,bytea)',
    'use_items(jsonb,bytea)',
    'admit("telepathine".inbox[],"telepathine".inbox[],boolean,bigint)',
    'block_refusal()',
    'call(text,text,bytea,text)',
    'change(uuid,jsonb,bigint,bigint)',
    'dedupe(jsonb,boolean,bigint)',
    'dedupe_some(jsonb,bigint)',
    'enqueue(text,bytea,text)',
    'examine(text,boolean)',
    'expire_blob(text)',
    'find_head(bytea,bigint[])',
    'follow_nudges(bigint)',
    'forget(text[],integer,bigint)',
    'let_go(text[])',
    'link("telepathine".inbox,bigint)',
    'lock(uuid,bigint[],jsonb,bigint)',
    'nudge(text[])',
    'parse(jsonb,bigint)',
    'promote(text[],boolean,bigint)',
    'raise_serials()',
    'reconcile(uuid,uuid,text[])',
    'release(text[],text[],bigint)',
    'restore()',
    'sweep(bigint)',
    'sweep_blobs(bigint)',
    'sweep_ids(bigint)',
    'sweep_items(bigint)',
    'take(uuid,uuid,jsonb,bigint)',
    'take(uuid,uuid,jsonb,boolean,bigint)',
    'try_insert_ids(text[])',
    'unstage()',
    'unstage_tokens(text[])',
    'write_blob(text,jsonb,bytea,bigint)']) signature,
    unnest(array[
    '_2',
    '_3',
    '_4',
    '_5']) suffix
) listed(signature));

for routine in select oid, proname, prokind from pg_catalog.pg_proc where oid = any(outdated) loop
  if exists(select from pg_catalog.pg_depend
    where refclassid = 'pg_catalog.pg_proc'::regclass and refobjid = routine.oid)
  then
    execute 'create or replace ' || case routine.prokind when 'p' then 'procedure' else 'function' end
      || ' "telepathine".' || quote_ident(routine.proname) || '(' || pg_get_function_arguments(routine.oid) || ')'
      || coalesce(' returns ' || pg_get_function_result(routine.oid), '') || ' ' || rejection;
  else
    execute 'drop routine ' || routine.oid::regprocedure;
  end if;
end loop;

execute 'create or replace function "telepathine".step(args jsonb, payload bytea) returns setof json ' || rejection;
execute 'create or replace procedure "telepathine".call_2(name text, args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace procedure "telepathine".enqueue_2(args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace function "telepathine".place_2(args jsonb, payload bytea) returns setof json ' || rejection;
execute 'create or replace procedure "telepathine".call_3(name text, args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace procedure "telepathine".enqueue_3(args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace function "telepathine".place_3(args jsonb, payload bytea) returns setof json ' || rejection;
execute 'create or replace procedure "telepathine".call_4(name text, args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace procedure "telepathine".enqueue_4(args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace function "telepathine".place_4(args jsonb, payload bytea) returns setof json ' || rejection;
execute 'create or replace procedure "telepathine".call_5(name text, args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace procedure "telepathine".enqueue_5(args text, payload bytea, inout it text) ' || rejection;
execute 'create or replace function "telepathine".place_5(args jsonb, payload bytea) returns setof json ' || rejection;
end;

if is_new then
insert into "telepathine".format select 1, '1.2.0' where not exists(select from "telepathine".format) on conflict do nothing;
insert into "telepathine".counters
select * from (values ('lock token', 0), ('removed records', (date_part('epoch', clock_timestamp()) * 1000)::bigint), ('sweep', 0)) it(name, value)
where name not in (select name from "telepathine".counters) on conflict do nothing;
end if;

select relowner::regrole::text into owner_name from pg_catalog.pg_class where relnamespace = schema_id and relname = 'jobs';
for added in
  select case kind when 'S' then 'sequence ' else 'table ' end || id::regclass as name, false as is_procedure,
    (select relacl from pg_catalog.pg_class where relnamespace = schema_id and relname = case kind when 'S' then 'serials' else 'jobs' end) as rights
  from (select oid, relkind from pg_catalog.pg_class where relnamespace = schema_id and relkind in ('r', 'S') and oid <> all(earlier)) made(id, kind)
  union all select 'routine ' || oid::regprocedure, prokind = 'p', function_rights
  from pg_catalog.pg_proc where pronamespace = schema_id and oid <> all(earlier)
loop
  execute 'alter ' || added.name || ' owner to ' || owner_name;
  if not is_new then
    execute 'revoke all on ' || added.name || ' from public';
    for granted in select * from aclexplode(added.rights) loop
      execute 'grant ' || granted.privilege_type || ' on ' || added.name || ' to '
        || case granted.grantee when 0 then 'public' else granted.grantee::regrole::text end;
    end loop;
  end if;
  if added.is_procedure then execute 'grant execute on ' || added.name || ' to public'; end if;
end loop;
end
$migration$;
