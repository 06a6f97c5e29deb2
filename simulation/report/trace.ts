/**
 * A running hash of all events in a run, in order, so that equal hashes mean identical runs. It mixes 32-bit words into
 * two accumulators using multiplication and XOR. This is fast enough for every byte of every message, but isn't
 * cryptographic.
 */
export class Trace {
  // Keep both accumulators within the signed 32-bit range, because V8 allocates an object for any other number.
  #accumulatorA = 0x811c9dc5 | 0
  #accumulatorB = 0x9e3779b9 | 0

  /** Adds an integer of up to 53 bits. */
  number(value: number): void {
    this.#mixWord(value | 0)
    this.#mixWord((value / 0x1_0000_0000) | 0)
  }

  /** Adds bytes to the hash. */
  bytes(bytes: Uint8Array): void {
    let a = this.#accumulatorA
    let b = this.#accumulatorB
    const whole = bytes.length & ~3
    const view =
      bytes.length < minDataViewBytes ? undefined : new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
    for (let i = 0; i <= whole; i += 4) {
      const word = i === whole ? tailWord(bytes, i) : view === undefined ? wordAt(bytes, i) : view.getInt32(i, true)
      a = Math.imul(a ^ word, 0x01000193)
      a ^= a >>> 15
      b = Math.imul(b ^ a ^ word, 0x85ebca6b)
      b ^= b >>> 13
    }
    this.#accumulatorA = a
    this.#accumulatorB = b
  }

  /** Adds a string to the hash. */
  text(text: string): void {
    for (let i = 0; i < text.length; i++) this.#mixWord(text.charCodeAt(i))
    this.#mixWord(text.length)
  }

  /** The current hash, as a 53-bit integer. */
  get hash53(): number {
    return (this.#accumulatorA >>> 0) * 0x20_0000 + (this.#accumulatorB & 0x1f_ffff)
  }

  /** Returns the current hash as 16 hexadecimal digits. */
  toString(): string {
    return hex(this.#accumulatorA) + hex(this.#accumulatorB)
  }

  #mixWord(word: number): void {
    const a = Math.imul(this.#accumulatorA ^ word, 0x01000193)
    this.#accumulatorA = a ^ (a >>> 15)
    const b = Math.imul(this.#accumulatorB ^ this.#accumulatorA ^ word, 0x85ebca6b)
    this.#accumulatorB = b ^ (b >>> 13)
  }
}

/** Returns a 53-bit hash of a value, which is enough to distinguish all the values in a run. */
export function fingerprint(bytes: Uint8Array): number {
  const trace = new Trace()
  trace.bytes(bytes)
  return trace.hash53
}

/** For inputs of at least this many bytes, a `DataView` is faster than reading individual bytes. */
const minDataViewBytes = 256

function wordAt(bytes: Uint8Array, i: number): number {
  const low = (bytes[i] as number) | ((bytes[i + 1] as number) << 8)
  return low | ((bytes[i + 2] as number) << 16) | ((bytes[i + 3] as number) << 24)
}

/** Packs the trailing bytes (fewer than four) and the input's length into one 32-bit word. */
function tailWord(bytes: Uint8Array, from: number): number {
  let rest = bytes.length
  for (let i = from; i < bytes.length; i++) rest = (rest << 8) ^ (bytes[i] as number)
  return rest
}

function hex(word: number): string {
  return (word >>> 0).toString(16).padStart(8, '0')
}
