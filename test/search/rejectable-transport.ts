import type { OpenOptions, TransportHandlers } from '../../lib/net/transport.js'
import { VirtualTransport } from '../../simulation/world/transport.js'

/**
 * A transport whose connections can be rejected by the remote peer, as if that peer had a different network key, and
 * whose DNS server can be down.
 */
export class RejectableTransport extends VirtualTransport {
  /** If the peer at `address` rejects the connection, this hook returns true and calls `reject` a moment later. */
  tryReject: (address: string, reject: () => void) => boolean = () => false
  /** Whether a failed lookup is a temporary error, rather than a response that the hostname doesn't exist. */
  hasDNSOutage: () => boolean = () => false
  #handlers: TransportHandlers | undefined

  override open(options: OpenOptions, handlers: TransportHandlers): ReturnType<VirtualTransport['open']> {
    this.#handlers = handlers
    return super.open(options, handlers)
  }

  override addressesOf(host: string): Promise<readonly string[]> {
    return super.addressesOf(host).catch((error: Error) => {
      throw this.hasDNSOutage() ? Object.assign(new Error(`no response for ${host}`), { code: 'EAI_AGAIN' }) : error
    })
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
