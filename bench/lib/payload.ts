const filler = 'the quick brown fox jumps over the lazy dog, and again, and once more, until a hundred bytes are full'

/** A text of exactly 100 bytes that starts with a number; see {@link numberOf}. */
export const payload = (n: number): string => `${1_000_000_000 + n}${filler.slice(0, 90)}`

/** The number at the start of a {@link payload}. */
export const payloadNumber = (text: string): number => Number(text.slice(0, 10)) - 1_000_000_000

/** Name of key number `n`. */
export const keyName = (n: number): string => `key:${n}`
