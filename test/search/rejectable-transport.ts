import type { OpenOptions, TransportHandlers } from '../../lib/net/transport.js'
import { VirtualTransport } from '../../simulation/world/transport.js'

/** Sockets whose dials another peer can reject, as one with another key does. */
export class RejectableTransport extends VirtualTransport {
  /** If the peer at an address rejects a dial, this calls `reject` a moment later, and returns true. */
  tryReject: (address: string, reject: () => void) => boolean = () => false
  #handlers: TransportHandlers | undefined

  override open(options: OpenOptions, handlers: TransportHandlers): ReturnType<VirtualTransport['open']> {
    this.#handlers = handlers
    return super.open(options, handlers)
  }

  override sendFrame(to: string, parts: readonly Uint8Array[]): number {
    const reject = (): void => {
      this.drop(to)
      this.#handlers?.rejected(to, 'has another key', 'security')
      this.#handlers?.linkDown(to, 'unreachable')
    }
    return this.tryReject(to, reject) ? 0 : super.sendFrame(to, parts)
  }
}
