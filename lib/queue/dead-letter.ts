/** A dead letter as one message, in the engines that talk to a server. */

/** The body of a dead letter: the length of the outcome in 4 bytes, the outcome, the job. */
export function encodeDeadLetter(outcome: Uint8Array, job: Uint8Array): Uint8Array {
  const head = Buffer.alloc(4)
  head.writeUInt32BE(outcome.length)
  return Buffer.concat([head, outcome, job])
}

/** Undefined if the bytes are no dead letter. */
export function decodeDeadLetter(
  bytes: Uint8Array,
): { readonly outcome: Uint8Array; readonly job: Uint8Array } | undefined {
  if (bytes.length < 4) return undefined
  const end = 4 + Buffer.from(bytes.buffer, bytes.byteOffset, 4).readUInt32BE()
  return end > bytes.length ? undefined : { outcome: bytes.subarray(4, end), job: bytes.subarray(end) }
}
