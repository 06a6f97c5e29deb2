/**
 * The SQL functions for blobs. The row with a blob's ID contains its first chunk. Additional chunks are rows whose ID
 * is the blob's ID, a space and a number. They are written before the first row and expire after it, so a blob is
 * complete whenever its first row exists. A blob that was stored in a version 1 schema has only the first row, whatever
 * its size.
 */
import { maxResultBytes, nowMs, defineEntryPoint, hasArg, defineHelper, nextPage, maxArgumentBytes } from './define.js'

/** Maximum number of chunks that one statement returns. */
const chunksPerPage = 2
/** How long the chunks of an interrupted upload are kept. */
const unfinishedUploadTtlMs = 86_400_000
const maxSweepRows = 200
const maxSweepBytes = 8 * maxResultBytes

const chunkIdSql = (number: string): string => `name || ' ' || lpad((${number})::text, 6, '0')`
const isChunkSql = `id > name and id < name || '!'`

/** Returns the SQL for the ID of the blob that holds the error of a job's previous attempt. It has only one chunk. */
export function errorBlobId(jobId: string): string {
  return `'error-' || ${jobId}`
}

/** Writes one `BlobChunk`. */
const writeBlobSql = defineHelper(
  'write_blob(name text, args jsonb, payload bytea, expiry bigint)',
  'void',
  `
declare
  pieces integer := args->'pieces';
  kept integer;
begin
  if ${hasArg('piece')} then
    insert into blobs values (${chunkIdSql("args->>'piece'")}, ${nowMs} + ${unfinishedUploadTtlMs}, payload)
    on conflict (id) do update set bytes = excluded.bytes;
    return;
  end if;
  insert into blobs values (name, expiry, payload) on conflict do nothing;
  if not found then
    update blobs set expires = expiry, bytes = payload where id = name;
    delete from blobs where ${isChunkSql} and id > ${chunkIdSql('pieces')};
  end if;
  if pieces = 0 then return; end if;
  update blobs set expires = expiry + 1 where ${isChunkSql};
  get diagnostics kept = row_count;
  if kept <> pieces then raise using message = 'the blob ' || name || ' has expired during its upload'; end if;
end`,
)

/** Marks a blob as expired and leaves it to the sweep, because deleting takes time in proportion to the size. */
const expireBlobSql = defineHelper(
  'expire_blob(name text)',
  'void',
  `
begin
  update blobs set expires = (id <> name)::integer where id >= name and id < name || '!';
end`,
)

/** Removes expired blobs. Returns whether more may be left. */
const sweepBlobsSql = defineHelper(
  'sweep_blobs(before_ms bigint)',
  'boolean',
  `
declare
  expired record;
  ids text[] := '{}';
  bytes_left bigint := ${maxSweepBytes};
begin
  for expired in select id, length(bytes) as size from blobs where expires <= before_ms
    order by expires limit ${maxSweepRows} for update skip locked
  loop
    ids := array_append(ids, expired.id::text);
    bytes_left := bytes_left - expired.size;
    exit when bytes_left <= 0;
  end loop;
  if found then delete from blobs where id = any(ids); end if;
  return cardinality(ids) = ${maxSweepRows} or bytes_left <= 0;
end`,
)

/** Stores a chunk of a blob, or removes the blob if there is no payload. */
const putBlobSql = defineEntryPoint(
  'put_blob',
  `
begin
  if payload is null then
    delete from blobs where id = args->>'id';
    perform expire_blob#(args->>'id');
  else
    perform write_blob#(args->>'id', args, payload, ${nowMs} + (args->'keep')::bigint);
  end if;
end`,
)

/**
 * Returns a blob in chunks, because a large blob would exceed the maximum string length. A null row means that the blob
 * was removed during the read.
 */
const readBlobSql = defineEntryPoint(
  'blob',
  `
declare
  name text := args->>'id';
  sent integer := coalesce((args->'from')::integer, 0);
begin
  return query select case when at <= sent + ${chunksPerPage} then to_json(substr(bytes, start, ${maxArgumentBytes}))
    else ${nextPage("'from', at - 1")} end
  from (select bytes, start, row_number() over (order by id, start) as at
    from blobs, generate_series(1, greatest(length(bytes), 1), ${maxArgumentBytes}) start
    where id >= name and id < name || '!' and exists(select from blobs where id = name)) pieces
  where at > sent and at <= sent + ${chunksPerPage} + 1 order by at;
  if not found and sent > 0 then return next 'null'; end if;
end`,
)

export const blobFunctions = [writeBlobSql, expireBlobSql, sweepBlobsSql, putBlobSql, readBlobSql]
