import type { BorrowedBytes } from './borrowed.js'

/** Mixes the bits of a 32-bit number (the finalizer of MurmurHash3, Austin Appleby). */
export function mix32(h: number): number {
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b)
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35)
  return (h ^ (h >>> 16)) >>> 0
}

/** Continues a checksum over more bytes (FNV-1a). Changing any one byte changes the sum. */
export function updateChecksum(checksum: number, bytes: BorrowedBytes, start = 0, end = bytes.length): number {
  for (let i = start; i < end; i++) checksum = Math.imul(checksum ^ (bytes[i] as number), 0x01000193)
  return checksum >>> 0
}

/** Initial value of a checksum. */
export const initialChecksum = 0x811c9dc5

/** 32-bit hash of a text (FNV-1a, then mixed), different for each `seed`. Not for cryptography. */
export function hash32(text: string, seed: number): number {
  let h = 0x811c9dc5 ^ mix32(seed + 1)
  for (let i = 0; i < text.length; i++) h = Math.imul(h ^ text.charCodeAt(i), 0x01000193)
  return mix32(h)
}
