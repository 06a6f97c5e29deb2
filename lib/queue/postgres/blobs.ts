/** Large values, which travel in pieces so that no statement grows with them; see `sql/blobs.ts`. */
import type { SqlClient } from './database.js'
import { maxArgumentBytes } from './sql/define.js'
import { hexToBytes, type Hex, type SchemaInfo } from './wire.js'

/** One statement's part of a blob. A further piece has its number; the first bytes have the count of further pieces. */
export type BlobChunk = readonly [place: { readonly piece: number } | { readonly pieces: number }, bytes: Uint8Array]

/** The pieces of a blob, in the order of their statements. The first bytes come last, and make the blob visible. */
export function splitBlob({ version }: SchemaInfo, bytes: Uint8Array): BlobChunk[] {
  if (version === 1) return [[{ pieces: 0 }, bytes]]
  const pieces: BlobChunk[] = []
  for (let piece = 1; piece * maxArgumentBytes < bytes.length; piece++) {
    pieces.push([{ piece }, bytes.subarray(piece * maxArgumentBytes, (piece + 1) * maxArgumentBytes)])
  }
  return [...pieces, [{ pieces: pieces.length }, bytes.subarray(0, maxArgumentBytes)]]
}

export async function readBlob({ pages }: SqlClient, id: string): Promise<Uint8Array | undefined> {
  const pieces = await pages<Hex | null>('blob', { id })
  return pieces.length > 0 && pieces.every((piece) => piece !== null)
    ? Buffer.concat(pieces.map(hexToBytes))
    : undefined
}
