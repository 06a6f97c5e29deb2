import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import type { RejectionReason } from '../common/pure/rejection-code.js'
import { formatAddress, remoteHost } from './address/address.js'
import type { AddressBook, Destination } from './address/address-book.js'
import { type DatagramCipher, encryptionOverheadBytes } from './auth/seal.js'
import type { Traffic, TransportHandlers } from './transport.js'

/** Requested size of the kernel's buffers. Datagrams wait there while the process is busy. */
const socketBufferBytes = 4 << 20

/** Tolerance for datagrams from peers with a slightly larger `maxDatagramBytes`. */
const sizeToleranceBytes = 128

export interface DatagramOptions {
  /** Maximum size of a datagram before encryption. */
  readonly maxDatagramBytes: number
  /** Encrypts and decrypts all datagrams if the cluster has a network key. */
  readonly seal: DatagramCipher | undefined
  readonly addresses: AddressBook
  readonly traffic: Traffic
}

/**
 * Error codes that only mean that a datagram was lost, because one peer is unreachable or a queue is full. They aren't
 * reported.
 */
const packetLossCodes = new Set([
  'ECONNREFUSED',
  'ECONNRESET',
  'EHOSTUNREACH',
  'ENETUNREACH',
  'EMSGSIZE',
  'ENOBUFS',
  'EPERM',
])

/** A single UDP socket that sends datagrams to, and receives them from, all peers. */
export class DatagramSocket {
  readonly #socket: Socket
  readonly #family: 4 | 6
  readonly #options: DatagramOptions
  /** Hostnames with datagrams waiting for a DNS lookup. */
  readonly #resolvingHosts = new Set<string>()
  #isBound = false
  #handlers: TransportHandlers | undefined

  /** @param family the IP version. An IPv6 socket also reaches IPv4 hosts if the OS supports IPv4-mapped addresses. */
  constructor(family: 4 | 6, options: DatagramOptions) {
    this.#family = family
    this.#options = options
    this.#socket = createSocket({
      type: family === 4 ? 'udp4' : 'udp6',
      // Skip the default lookup, which would call `dns.lookup` for each datagram, because `host` is always an IP
      // address.
      lookup: (host, _options, callback) => callback(null, host, family),
    })
  }

  /** Binds the socket and resolves with its port. If binding fails, the socket is closed. */
  async bind(port: number, host: string): Promise<number> {
    const listening = once(this.#socket, 'listening')
    this.#socket.bind({ port, address: host, exclusive: true })
    try {
      await listening
    } catch (error) {
      this.#socket.close()
      throw error
    }
    this.#isBound = true
    this.#socket.on('error', (error: NodeJS.ErrnoException) => {
      if (!packetLossCodes.has(error.code ?? '')) this.#handlers?.error(error)
    })
    for (const set of ['setRecvBufferSize', 'setSendBufferSize'] as const) {
      try {
        this.#socket[set](socketBufferBytes)
      } catch {
        // Some systems reject a size above their limit, in which case the default size is kept.
      }
    }
    return this.#socket.address().port
  }

  /** Starts to deliver datagrams. */
  startReceiving(handlers: TransportHandlers): void {
    const { traffic } = this.#options
    this.#handlers = handlers
    this.#socket.on('message', (bytes, { address, port }) => {
      const from = formatAddress(remoteHost(address), port)
      const message = this.#decodeDatagram(bytes)
      if ('code' in message) {
        traffic.rejected++
        handlers.rejected(from, message.reason, message.code)
        return
      }
      traffic.datagramsIn++
      traffic.datagramBytesIn += bytes.length
      handlers.datagram(message, from)
    })
  }

  /** Returns the message in a datagram, or the reason for rejecting it. */
  #decodeDatagram(bytes: Uint8Array): Uint8Array | RejectionReason {
    const { seal, maxDatagramBytes } = this.#options
    const maxBytes = maxDatagramBytes + (seal === undefined ? 0 : encryptionOverheadBytes) + sizeToleranceBytes
    if (bytes.length > maxBytes) {
      return { code: 'size', reason: `datagram of ${bytes.length} bytes, more than ${maxDatagramBytes}` }
    }
    return seal === undefined ? bytes : seal.open(bytes)
  }

  /**
   * Sends the concatenation of `parts` as one datagram. Network errors aren't reported, but known failures are counted
   * in `traffic.dropped`.
   */
  send(to: Destination, parts: readonly Uint8Array[]): void {
    if (to.family !== 0) return this.#transmit(to.host, to.port, parts, this.#onSent)
    const { addresses } = this.#options
    this.#resolvingHosts.add(to.host)
    addresses.resolve(to.host, this.#family, (host) => {
      this.#resolvingHosts.delete(to.host)
      if (host === undefined) return
      this.#transmit(host, to.port, parts, (error: NodeJS.ErrnoException | null) => {
        this.#onSent(error)
        if (error?.code?.endsWith('UNREACH')) addresses.avoid(host)
      })
    })
  }

  /**
   * See `Transport.unsent`. A datagram is handed to the OS immediately, unless its hostname is still being resolved.
   */
  unsent({ host }: Destination): (() => boolean) | undefined {
    return this.#resolvingHosts.has(host) ? () => this.#resolvingHosts.has(host) : undefined
  }

  /** Closes the socket, and resolves when its port is free. */
  async close(): Promise<void> {
    if (!this.#isBound) return
    this.#isBound = false
    const closed = once(this.#socket, 'close')
    this.#socket.close()
    await closed
  }

  #transmit(host: string, port: number, parts: readonly Uint8Array[], sent: (error: Error | null) => void): void {
    if (!this.#isBound) return
    const { traffic, maxDatagramBytes, seal } = this.#options
    const mapped = this.#family === 6 && !host.includes(':') ? `::ffff:${host}` : host
    const length = parts.reduce((sum, part) => sum + part.length, 0)
    if (length > maxDatagramBytes || (this.#family === 4 && host.includes(':'))) {
      traffic.dropped++
      return
    }
    const bytes = seal !== undefined ? seal.seal(parts) : parts.length === 1 ? parts[0]! : Buffer.concat(parts, length)
    traffic.datagramsOut++
    traffic.datagramBytesOut += bytes.length
    this.#socket.send(bytes, port, mapped, sent)
  }

  readonly #onSent = (error: Error | null): void => {
    if (error) this.#options.traffic.dropped++
  }
}
