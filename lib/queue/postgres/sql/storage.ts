/** The SQL functions for values and records. */
import { maxResultBytes, nowMs, maxScannedRows, defineEntryPoint, nextPage, maxRows } from './define.js'

/**
 * Takes a list of groups and keys, and returns the revision and bytes of each, until the result size limit is reached.
 */
const readEntriesSql = defineEntryPoint(
  'read',
  `
declare
  given record;
  stored record;
  bytes_left integer := ${maxResultBytes};
begin
  for given in select * from jsonb_to_recordset(args) as place(grp bytea, key bytea) loop
    select revision, bytes into stored from entries where grp = given.grp and key = given.key;
    return next json_build_array(stored.revision, stored.bytes);
    bytes_left := bytes_left - coalesce(length(stored.bytes), 0);
    exit when bytes_left <= 0;
  end loop;
end`,
)

const readGroupSql = defineEntryPoint(
  'read_group',
  `
declare
  stored record;
  sent integer := 0;
  bytes_left integer := ${maxResultBytes};
begin
  for stored in select key, revision, bytes from entries
    where grp = (args->>'grp')::bytea and key >= coalesce((args->>'from')::bytea, '') order by grp, key
  loop
    if sent = ${maxRows} or bytes_left = 0 then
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
 * Applies a list of compare-and-set writes (`EntryReplacement` objects), and returns the index and new revision of each
 * one that succeeds. A new row gets its revision only after it is inserted. Otherwise, another process could create and
 * remove the same key with a higher revision in between, and the revision would go backward.
 */
const replaceEntriesSql = defineEntryPoint(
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
    if given.jobs is not null then insert into inbox select * from unnest(parse#(given.jobs, ${nowMs})); end if;
    return next json_build_array(given.at, next_revision);
  end loop;
  if removed_records > 0 then
    update counters set value = value + removed_records where name = 'removed records';
  end if;
end`,
)

/**
 * Returns the names of the records that have changed since the cursor in the `mark` argument, along with a new cursor.
 *
 * A cursor consists of an epoch and a transaction snapshot. A record has changed if the transaction that wrote it
 * wasn't visible in that snapshot. Removals and server restarts can't be tracked this way, so they change the epoch.
 * For a cursor from another epoch, the names are null, which tells the caller to reread all records. All pages of one
 * result share the same new cursor.
 */
const recordChangesSql = defineEntryPoint(
  'record_changes',
  `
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
    offset ${maxScannedRows} limit 1);
  return next json_build_array(mark, array(select key from entries
    where grp = '' and key >= first_key and key < coalesce(next_key, decode('ff', 'hex'))
      and txid_visible_in_snapshot(made_by, present) and not txid_visible_in_snapshot(made_by, seen)));
  if next_key is not null then return next ${nextPage("'from', next_key, 'new_mark', mark")}; end if;
end`,
)

export const storageFunctions = [readEntriesSql, readGroupSql, replaceEntriesSql, recordChangesSql]
