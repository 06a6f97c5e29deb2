import dgram from 'node:dgram'
import net from 'node:net'

/**
 * Counts of socket and timer activity. `connections` includes failed attempts, and `bytes` is the number of bytes
 * received, excluding IP, TCP and UDP headers.
 */
export type ActivityTotals = Record<
  'connections' | 'bytes' | 'reads' | 'datagrams' | 'timers' | 'cancellations',
  number
>

type Method = (this: unknown, ...values: unknown[]) => unknown

/** Counts the activity of all sockets and timers in this process. */
export class ActivityCounter {
  /** Number of event loop iterations since the last socket or timer activity. */
  idleIterations = 0
  #totals = emptyTotals()

  watchSockets(): void {
    const onRead = (data: unknown): void => {
      if (!(data instanceof Uint8Array)) return
      this.add('reads')
      this.add('bytes', data.length)
    }
    const onOutput = (): void => void (this.idleIterations = 0)
    observe(net.Socket.prototype, 'connect', () => this.add('connections'))
    observe(net.Socket.prototype, 'push', onRead)
    observe(dgram.Socket.prototype, 'emit', (_event, message) => onRead(message))
    observe(dgram.Socket.prototype, 'send', () => this.add('datagrams'))
    for (const name of ['_write', '_writev', '_final', '_destroy']) observe(net.Socket.prototype, name, onOutput)
  }

  add(quantity: keyof ActivityTotals, amount = 1): void {
    this.#totals[quantity] += amount
    this.idleIterations = 0
  }

  async measure(run: () => Promise<unknown>): Promise<ActivityTotals> {
    this.#totals = emptyTotals()
    await run()
    return { ...this.#totals }
  }
}

function emptyTotals(): ActivityTotals {
  return { connections: 0, bytes: 0, reads: 0, datagrams: 0, timers: 0, cancellations: 0 }
}

function observe(prototype: object, name: string, observer: (first: unknown, second: unknown) => void): void {
  const original = Reflect.get(prototype, name) as Method
  const observed: Method = function (...values) {
    observer(values[0], values[1])
    return original.apply(this, values)
  }
  Reflect.set(prototype, name, observed)
}
