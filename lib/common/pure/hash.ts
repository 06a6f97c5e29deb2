import type { BorrowedBytes } from './borrowed.js'

/** Mixes the bits of a 32-bit number (the finalizer of MurmurHash3, Austin Appleby). */
export function mix32(h: number): number {
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b)
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35)
  return (h ^ (h >>> 16)) >>> 0
}

/** Updates an FNV-1a checksum with more bytes. Changing any single byte changes the checksum. */
export function updateChecksum(checksum: number, bytes: BorrowedBytes, start = 0, end = bytes.length): number {
  for (let i = start; i < end; i++) checksum = Math.imul(checksum ^ (bytes[i] as number), 0x01000193)
  return checksum >>> 0
}

export const initialChecksum = 0x811c9dc5

/** Returns a seeded 32-bit hash of a string (FNV-1a, then mixed). Not suitable for cryptography. */
export function hash32(text: string, seed: number): number {
  let h = 0x811c9dc5 ^ mix32(seed + 1)
  for (let i = 0; i < text.length; i++) h = Math.imul(h ^ text.charCodeAt(i), 0x01000193)
  return mix32(h)
}
