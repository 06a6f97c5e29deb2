/** Mends what the tools of a database leave behind: tables without rows, and a sequence that is behind its rows. */
import { currentFormat } from '../../../common/disk/stored.js'
import { nowMsSql, defineHelper } from './define.js'

const { format, release } = currentFormat('database')

/**
 * How far a sequence jumps after a move: more serials than a queue uses between two moves. 8,000 leaps stay below the
 * largest safe integer.
 */
const sequenceJump = 2 ** 40

/**
 * The rows of an empty queue. `removed records` begins at the clock, so that readers of records notice a truncation.
 * Existing rows are left out, as a conflict would wait for a transaction that changes them.
 */
export const initialRowsSql = `
insert into @.format select ${format}, '${release}' where not exists(select from @.format) on conflict do nothing;
insert into @.counters
select * from (values ('lock token', 0), ('removed records', ${nowMsSql}), ('sweep', 0)) it(name, value)
where name not in (select name from @.counters) on conflict do nothing;
`

/**
 * Logical replication copies rows and no sequences. The counter `serials` is a recent serial, so it shows a sequence
 * that went back. Release 1.2.0 lacks that counter, and has stayed below the first leap.
 *
 * The function runs as the owner, as other roles may not set the sequence. It writes no row, so a user's transaction
 * can call it.
 */
const raiseSerials = `
create function @.raise_serials#() returns void language plpgsql security definer set search_path = @, pg_temp as $$
declare
  recent bigint := (select value from counters where name = 'serials');
begin
  if nextval('serials') > coalesce(recent, ${sequenceJump}) then return; end if;
  begin
    perform pg_advisory_xact_lock('serials'::regclass::oid::bigint);
    if nextval('serials') <= coalesce(recent, ${sequenceJump}) then
      perform setval('serials', coalesce(recent, 0) + ${sequenceJump});
    end if;
    -- the rollback frees the lock at once, and does not undo setval
    raise 'done';
  exception when raise_exception then
  end;
end$$;
`

/** Each function that uses a counter or a serial calls this first, unless it has seen that the sequence is ahead. */
const restore = defineHelper(
  'restore()',
  'void',
  `
begin
  perform raise_serials#();
  if exists(select from counters where name = 'serials') and exists(select from format) then return; end if;
  ${initialRowsSql}
  insert into counters select 'serials', nextval('serials')
  where not exists(select from counters where name = 'serials') on conflict do nothing;
end`,
)

export const repairFunctions = [raiseSerials, restore]
