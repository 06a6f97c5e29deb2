/** The largest window for pieces; more would only wait. */
const bytesMax = 1 << 20

interface Receiver {
  bytes: number
  readonly waiting: { readonly bytes: number; readonly admit: () => void }[]
}

/**
 * Limits the bytes of states on their way to each peer. Transfers share a connection evenly, so too many at once would
 * all time out, and again at each retry.
 */
export class TransferLimit {
  readonly #receivers = new Map<string, Receiver>()

  /** Runs a transfer that has up to `bytes` on their way, once there is room. */
  async run<T>(peer: string, bytes: number, transfer: () => Promise<T>): Promise<T> {
    const receiver = this.#receivers.get(peer) ?? { bytes: 0, waiting: [] }
    this.#receivers.set(peer, receiver)
    await new Promise<void>((admit) => {
      receiver.waiting.push({ bytes, admit })
      admitWaiting(receiver)
    })
    try {
      return await transfer()
    } finally {
      receiver.bytes -= bytes
      admitWaiting(receiver)
      if (receiver.bytes === 0) this.#receivers.delete(peer)
    }
  }
}

function admitWaiting(receiver: Receiver): void {
  for (let next; receiver.bytes < bytesMax && (next = receiver.waiting.shift()) !== undefined;) {
    receiver.bytes += next.bytes
    next.admit()
  }
}
