/**
 * Compresses the payload of a single chunk:
 *
 *     u16 length, `length` bytes of Brotli, padding
 *
 * No state is kept between chunks, so a connection needs no extra memory, and compressed and plain chunks can
 * alternate. Brotli at quality 1 matches deflate's ratio in about half the time.
 */
import type { RejectionReason } from '../../common/pure/rejection-code.js'
import { errorCodeOf } from '../../common/thrown.js'

/**
 * Chunks smaller than this are sent uncompressed, because compression would save about one packet at most. The receiver
 * rejects smaller compressed chunks, so that a single read can't make it create thousands of decoders.
 */
const minCompressibleBytes = 2 << 10

/**
 * The maximum ratio of decompressed to compressed size, which limits the receiver's work per read. The sender pads a
 * payload that would exceed it.
 */
export const maxExpansion = 8

/** A chunk is sent uncompressed unless compression saves at least this fraction of it. */
const minSavingRatio = 1 / 8

const lengthBytes = 2

/** Loads `node:zlib` on first use, because most peers never need it. */
const loadZlib = () => process.getBuiltinModule('node:zlib')

/** Whether a connection is compressed, given the `compress` option at each end. */
export function negotiateCompression(local: boolean | undefined, remote: boolean | undefined): boolean {
  return local !== false && remote !== false && (local === true || remote === true)
}

/** Compresses `parts`, whose total size is `bytes`. Returns undefined if they should be sent uncompressed. */
export function compress(parts: readonly Uint8Array[], bytes: number): Uint8Array | undefined {
  if (bytes < minCompressibleBytes) return undefined
  const { brotliCompressSync, constants } = loadZlib()
  const params = { [constants.BROTLI_PARAM_QUALITY]: 1, [constants.BROTLI_PARAM_LGWIN]: 16 }
  const brotli = brotliCompressSync(Buffer.concat(parts, bytes), { params })
  if (lengthBytes + brotli.length > bytes * (1 - minSavingRatio)) return undefined
  const payload = Buffer.alloc(Math.max(lengthBytes + brotli.length, Math.ceil(bytes / maxExpansion)))
  payload.set(brotli, payload.writeUInt16BE(brotli.length))
  return payload
}

/**
 * Returns the decompressed bytes, or a rejection reason if the payload is invalid or expands beyond `maxBytes`. Never
 * throws.
 */
export function decompress(payload: Uint8Array, maxBytes: number): Uint8Array | RejectionReason {
  const end = lengthBytes + ((payload[0]! << 8) | payload[1]!)
  if (end > payload.length) return { code: 'malformed', reason: 'truncated compressed chunk' }
  const maxOutputLength = Math.min(maxBytes, payload.length * maxExpansion)
  let plain: Uint8Array
  try {
    plain = loadZlib().brotliDecompressSync(payload.subarray(lengthBytes, end), { maxOutputLength })
  } catch (error) {
    if (errorCodeOf(error) !== 'ERR_BUFFER_TOO_LARGE') return { code: 'malformed', reason: 'corrupt compressed chunk' }
    const reason = `compressed chunk of ${payload.length} bytes expands to more than ${maxOutputLength}`
    return { code: 'size', reason }
  }
  if (plain.length >= Math.max(minCompressibleBytes, payload.length)) return plain
  return { code: 'malformed', reason: `compressed chunk of ${payload.length} bytes expands to only ${plain.length}` }
}
