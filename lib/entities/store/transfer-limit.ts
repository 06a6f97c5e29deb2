interface Receiver {
  bytes: number
  readonly waiting: { readonly bytes: number; readonly admit: () => void }[]
}

/**
 * Limits the bytes of states on their way to each receiver, a peer or the queue. Too many at once would all time out,
 * and again at each retry.
 */
export class TransferLimit {
  readonly #bytesMax: number
  readonly #receivers = new Map<string, Receiver>()

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Runs a transfer that has up to `bytes` on their way, once there is room. */
  async run<T>(to: string, bytes: number, transfer: () => Promise<T>): Promise<T> {
    const receiver = this.#receivers.get(to) ?? { bytes: 0, waiting: [] }
    this.#receivers.set(to, receiver)
    await new Promise<void>((admit) => {
      receiver.waiting.push({ bytes, admit })
      this.#admitWaiting(receiver)
    })
    try {
      return await transfer()
    } finally {
      receiver.bytes -= bytes
      this.#admitWaiting(receiver)
      if (receiver.bytes === 0) this.#receivers.delete(to)
    }
  }

  #admitWaiting(receiver: Receiver): void {
    for (let next; receiver.bytes < this.#bytesMax && (next = receiver.waiting.shift()) !== undefined;) {
      receiver.bytes += next.bytes
      next.admit()
    }
  }
}
