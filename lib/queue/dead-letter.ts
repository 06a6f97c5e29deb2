/** Encodes a dead letter as a single message, for the engines that use a message broker. */

/** Encodes a dead letter as the outcome's length (4 bytes), followed by the outcome and then the job. */
export function encodeDeadLetter(outcome: Uint8Array, job: Uint8Array): Uint8Array {
  const head = Buffer.alloc(4)
  head.writeUInt32BE(outcome.length)
  return Buffer.concat([head, outcome, job])
}

/** Decodes a dead letter. Returns undefined if the bytes are malformed. */
export function decodeDeadLetter(
  bytes: Uint8Array,
): { readonly outcome: Uint8Array; readonly job: Uint8Array } | undefined {
  if (bytes.length < 4) return undefined
  const end = 4 + Buffer.from(bytes.buffer, bytes.byteOffset, 4).readUInt32BE()
  return end > bytes.length ? undefined : { outcome: bytes.subarray(4, end), job: bytes.subarray(end) }
}
