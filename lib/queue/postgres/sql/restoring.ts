/**
 * Repairs the state that database tools can leave behind: truncated tables, and a sequence that is behind the IDs in
 * its rows.
 */
import { currentFormat } from '../../../common/disk/stored.js'
import { nowMs, defineHelper } from './define.js'

const { format, release } = currentFormat('database')

/**
 * How far to advance the ID sequence when the tables were copied to another database without it. This is more IDs than
 * a queue uses between two such moves, yet 8,000 jumps still stay below the largest safe integer.
 */
const sequenceJump = 2 ** 40

/**
 * Inserts the initial rows of an empty queue. The `removed records` counter starts at the current time, so that
 * processes that poll for record changes detect a truncation. Rows that already exist are filtered out first, because
 * `on conflict` would wait for any transaction that is changing them.
 */
export const initialRowsSql = `
insert into @.format select ${format}, '${release}' where not exists(select from @.format) on conflict do nothing;
insert into @.counters
select * from (values ('lock token', 0), ('removed records', ${nowMs}), ('sweep', 0)) it(name, value)
where name not in (select name from @.counters) on conflict do nothing;
`

/**
 * Advances the ID sequence if it has gone backward. That happens when a database is moved with logical replication,
 * which copies rows but not sequences. The `serials` counter stores a recent sequence value to compare with. A version
 * 1 schema has no such counter, but its IDs stay below `sequenceJump`.
 *
 * The function runs as the owner, because other roles aren't allowed to set the sequence. It writes no rows, so it can
 * be called in a user's transaction.
 */
const advanceSequenceSql = `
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

/**
 * Repairs the ID sequence if it has gone backward, and reinserts any missing initial rows. Lease renewals,
 * reconciliations, cancellations and writes of values call this function. So does any other batch that finds the
 * sequence behind.
 */
const restoreSchemaStateSql = defineHelper(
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

export const repairFunctions = [advanceSequenceSql, restoreSchemaStateSql]
