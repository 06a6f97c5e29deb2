/** Values, records and blobs. */
import { bytesMax, clock, entry, has, isPaged, nextPage, rowsMax } from './define.js'

/** Most bytes of a blob that one statement returns. */
const blobPageBytes = 2 * bytesMax

/** Takes a list of groups and keys. Returns the revision and bytes of each, until it has returned many bytes. */
const read = entry(
  'read',
  `
declare
  given record;
  stored record;
  bytes_left integer := ${bytesMax};
begin
  for given in select * from jsonb_to_recordset(args) as place(grp bytea, key bytea) loop
    select revision, bytes into stored from entries where grp = given.grp and key = given.key;
    return next json_build_array(stored.revision, stored.bytes);
    bytes_left := bytes_left - coalesce(length(stored.bytes), 0);
    exit when bytes_left <= 0;
  end loop;
end`,
)

const readGroup = entry(
  'read_group',
  `
declare
  stored record;
  sent integer := 0;
  bytes_left integer := ${bytesMax};
begin
  for stored in select key, revision, bytes from entries
    where grp = (args->>'grp')::bytea and key >= coalesce((args->>'from')::bytea, '') order by grp, key
  loop
    if ${isPaged} and (sent = ${rowsMax} or bytes_left = 0) then
      return next ${nextPage("'from', stored.key")};
      return;
    end if;
    return next json_build_array(stored.key, stored.revision, stored.bytes);
    sent := sent + 1;
    bytes_left := greatest(bytes_left - length(stored.bytes), 0);
  end loop;
end`,
)

/**
 * Takes a list of `Replacement`. Returns the position and new revision of each that succeeds. A new row gets its
 * revision once it is inserted: until then, another process may create and remove one with a higher revision.
 */
const replace = entry(
  'replace',
  `
declare
  given record;
  next_revision bigint;
  removed_records integer := 0;
begin
  perform restore#();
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
    if given.jobs is not null then insert into inbox select * from unnest(parse#(given.jobs, ${clock})); end if;
    return next json_build_array(given.at, next_revision);
  end loop;
  if removed_records > 0 then
    update counters set value = value + removed_records where name = 'removed records';
  end if;
end`,
)

/**
 * Returns a new mark, and the records whose transactions the snapshot of the given mark did not see. A mark is a
 * snapshot and an era. A removed record and a new server both begin another era, in which any record may differ.
 */
const recordChanges = entry(
  'record_changes',
  `
begin
  return query select json_build_array(era || '/' || snapshot, case when era = split_part(args->>'mark', '/', 1) then
    array(select key from entries where grp = '' and txid_visible_in_snapshot(made_by, snapshot)
      and not txid_visible_in_snapshot(made_by, split_part(args->>'mark', '/', 2)::txid_snapshot)) end)
  from (select value || ' ' || extract(epoch from pg_postmaster_start_time()), txid_current_snapshot()
    from counters where name = 'removed records') present(era, snapshot);
end`,
)

/** Stores a blob, or removes it if there is no payload. */
const putBlob = entry(
  'put_blob',
  `
begin
  if payload is null then
    delete from blobs where id = args->>'id';
  else
    insert into blobs values (args->>'id', ${clock} + (args->'keep')::bigint, payload)
    on conflict (id) do update set expires = excluded.expires, bytes = excluded.bytes;
  end if;
end`,
)

/** Returns a blob in pieces, as the text of a large one would exceed the longest string. Null: it is gone. */
const blob = entry(
  'blob',
  `
declare
  size integer := (select greatest(length(bytes), 1) from blobs where id = args->>'id');
  first_byte integer := coalesce((args->'from')::integer, 1);
  last_byte integer := case when ${isPaged} then least(first_byte + ${blobPageBytes - 1}, size) else size end;
begin
  return query select to_json(substr(bytes, start, ${bytesMax}))
  from blobs, generate_series(first_byte, last_byte, ${bytesMax}) start where id = args->>'id' and size is not null;
  if not found then
    if ${has('from')} then return next 'null'; end if;
  elsif last_byte < size then
    return next ${nextPage("'from', last_byte + 1")};
  end if;
end`,
)

export const storageFunctions = [read, readGroup, replace, recordChanges, putBlob, blob]
