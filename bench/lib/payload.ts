const filler = 'the quick brown fox jumps over the lazy dog, and again, and once more, until a hundred bytes are full'

/** Returns a string of exactly 100 bytes that encodes the number `n` (see {@link payloadNumber}). */
export const payload = (n: number): string => `${1_000_000_000 + n}${filler.slice(0, 90)}`

/** Returns a flat string of exactly `bytes` bytes. */
export const largeText = (bytes: number): string => Buffer.alloc(bytes, filler).toString()

/** Returns the number encoded at the start of a {@link payload}. */
export const payloadNumber = (text: string): number => Number(text.slice(0, 10)) - 1_000_000_000

/** Returns the name of key number `n`. */
export const keyName = (n: number): string => `key:${n}`
