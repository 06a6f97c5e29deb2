/**
 * Lets a claim skip many groups that are at their limit without reading each one. A long search stores the range of
 * groups that it has passed in `full_ranges`. From then on, each change that may let a group start a job adds a row to
 * `openings`, and claims visit only those groups within the range.
 *
 * Both tables are only hints, so they can't make a claim exceed a limit. A range soon expires, because a change can
 * miss `openings`: it may overlap the first search, or raise the limit. No writer waits for another, because each row's
 * key includes its transaction.
 */
import { firstListedHolder } from '../holders.js'
import { defineHelper, nowMs } from './define.js'

/** An SQL string that sorts after every group's ID. */
export const afterAllGroups = "'~'"

const rangeTtlMs = 1_000
/** How long an expired range keeps writers adding to `openings`, so that the next search misses no change. */
const expiredRangeTtlMs = 60_000
/** How many full groups a search passes before it looks for a stored range. */
const shortWalkGroups = 4
/** The number of groups at which a range is worth storing. */
const minRangeGroups = 50

const readyJobs = `grouped where service = share.service and state = 'ready' and rank = at_rank`
const isInRange = 'service = share.service and rank = at_rank and grp > first_group and grp <= last_group'
const isFull = (group: string): string => `(select count(*) from (select from grouped where service = share.service
  and grp = ${group} and state = 'held' limit share.group_concurrency) held) >= share.group_concurrency`
const deleteUnlocked = (table: string, condition: string): string =>
  `delete from ${table} where ctid = any(array(select ctid from ${table} where ${condition} for update skip locked))`

/** Passes up to `most` consecutive groups that have a ready job and are full. `highest` is the last one passed. */
const walkFullGroupsSql = defineHelper(
  `walk_full(share @.shares, at_rank integer, from_group text, to_group text, most integer,
  out highest text, out passed integer)`,
  'record',
  `
begin
  with recursive walk(reached) as (
    select from_group collate "C"
    union all select following.grp from walk, lateral (select grp from ${readyJobs}
      and grp > reached and grp <= to_group collate "C" order by grp limit 1) following
    where ${isFull('following.grp')})
  select max(reached), count(*) - 1 into highest, passed from (select reached from walk limit most + 1) it;
end`,
)

/**
 * Skips the groups after `from_group` that are at their limit, up to `to_group`. Returns the group after which the next
 * one with a ready job at this rank might be below its limit.
 */
const skipFullGroupsSql = defineHelper(
  'skip_full(share @.shares, at_rank integer, from_group text, to_group text)',
  'text',
  `
declare
  now_ms bigint := ${nowMs};
  walked record := walk_full#(share, at_rank, from_group, to_group, ${shortWalkGroups});
  first_group text collate "C" := walked.highest;
  last_group text collate "C";
  open_group text collate "C";
begin
  if walked.passed < ${shortWalkGroups} then return first_group; end if;
  select least(highest, to_group collate "C") into last_group from full_ranges
  where service = share.service and rank = at_rank and lowest <= first_group and highest > first_group
    and expires between now_ms and ${nowMs} + ${rangeTtlMs}
  order by lowest desc limit 1;
  if not found then
    walked := walk_full#(share, at_rank, first_group, to_group, null);
    -- processes on the previous release add no openings
    if walked.passed >= ${minRangeGroups} and not exists(select from processes where id < '${firstListedHolder}') then
      ${deleteUnlocked('full_ranges', 'service = share.service and rank = at_rank and expires < now_ms')};
      insert into full_ranges values (share.service, at_rank, from_group, txid_current(), walked.highest,
        ${nowMs} + ${rangeTtlMs}) on conflict do nothing;
    end if;
    return walked.highest;
  end if;
  -- one statement, so that each removed opening is judged by a snapshot that includes its change
  with first_open as (select grp from openings opening
    where ${isInRange} and not ${isFull('opening.grp')}
      and (select true from ${readyJobs} and grp = opening.grp limit 1)
    order by grp limit 1),
  passed as (${deleteUnlocked('openings', `${isInRange} and grp < coalesce((table first_open), ${afterAllGroups})`)})
  select grp into open_group from first_open;
  if not found then return last_group; end if;
  return coalesce((select grp from ${readyJobs} and grp > first_group and grp < open_group
    order by grp desc limit 1), first_group);
end`,
)

/** Records that the groups of these jobs may be able to start a job. The jobs MUST be in the group index. */
const reopenGroupsSql = defineHelper(
  'reopen(job_ids bigint[])',
  'void',
  `
begin
  if (select true from full_ranges order by service limit 1) is null then return; end if;
  with ranges as materialized (select distinct service, rank from full_ranges),
  changed as materialized (select service, grp from grouped where id = any(job_ids))
  insert into openings select service, rank, grp, txid_current(), ${nowMs} + ${3 * rangeTtlMs}
  from changed join ranges using (service)
  on conflict do nothing;
end`,
)

/** Removes the hints that have expired before the time in the variable `now_ms`. */
export const sweepFullGroupsSql = `${deleteUnlocked('openings', 'expires < now_ms')};
  ${deleteUnlocked('full_ranges', `expires < now_ms - ${expiredRangeTtlMs}`)};`

export const fullGroupFunctions = [walkFullGroupsSql, skipFullGroupsSql, reopenGroupsSql]
