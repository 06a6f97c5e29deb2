/** Large values, which travel in pieces so that no statement grows with them; see `sql/blobs.ts`. */
import type { Functions } from './database.js'
import { sentBytesMax } from './sql/define.js'
import { bytesOf, type Hex, type Installed } from './wire.js'

/** One statement's part of a blob. A further piece has its number; the first bytes have the count of further pieces. */
export type Piece = readonly [place: { readonly piece: number } | { readonly pieces: number }, bytes: Uint8Array]

/** The pieces of a blob, in the order of their statements. The first bytes come last, and make the blob visible. */
export function piecesOf({ version }: Installed, bytes: Uint8Array): Piece[] {
  if (version === 1) return [[{ pieces: 0 }, bytes]]
  const pieces: Piece[] = []
  for (let piece = 1; piece * sentBytesMax < bytes.length; piece++) {
    pieces.push([{ piece }, bytes.subarray(piece * sentBytesMax, (piece + 1) * sentBytesMax)])
  }
  return [...pieces, [{ pieces: pieces.length }, bytes.subarray(0, sentBytesMax)]]
}

export async function readBlob({ pages }: Functions, id: string): Promise<Uint8Array | undefined> {
  const pieces = await pages<Hex | null>('blob', { id })
  return pieces.length > 0 && pieces.every((piece) => piece !== null) ? Buffer.concat(pieces.map(bytesOf)) : undefined
}
