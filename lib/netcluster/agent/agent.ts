import { EventEmitter } from 'node:events'
import { outsideRequest } from '../../common/async/context.js'
import { describe, refuse } from '../../common/arguments.js'
import { checkInteger, checkText, OptionReader, givenOptions } from '../../common/options.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { TelepathineError } from '../../common/errors.js'
import { encodeValue } from '../../common/codec/values.js'
import { reportToAll, warnUnheard } from '../../common/warnings.js'
import { Listeners, type NCListener } from './listeners.js'
import { channelNameFault, eventBytesMax, isText } from '../names.js'
import {
  dataBytesMax,
  decodePacket,
  encodeHead,
  eventOf,
  formatPacket,
  messageParts,
  type NCPacket,
} from '../packet.js'
import { PersistentConnection } from './persistent-connection.js'

/** Most encoded message heads in the cache. */
const headsMax = 256

const agentOptions = new OptionReader<NCAgentOptions>(['socketdir', 'maxBufferBytes'])

/** Options of {@link NCAgent}. */
export interface NCAgentOptions {
  /** The folder of the server's sockets: its `socketdir`. The default is the same as there. */
  readonly socketdir?: string | undefined
  /** Most bytes of messages waiting for the server. Beyond it `emit` throws. Default 64 MiB. */
  readonly maxBufferBytes?: number | undefined
}

/** The events of {@link NCAgent.events}, with their arguments. */
export interface NCAgentEvents {
  /** The agent is connected, for the first time or again. */
  connect: [uuid: string]
  /**
   * The connection is lost, or was closed by {@link NCAgent.disconnect}. A lost connection is restored, but messages
   * from others are missed meanwhile.
   */
  disconnect: []
  /**
   * Messages that may not have reached everyone: the server died before it acknowledged them, or `disconnect` ran out
   * of time. Without a listener a process warning is printed.
   */
  undelivered: [packets: readonly NCPacket[]]
  /**
   * The number of messages that this agent missed because it was too slow, also those that still waited for it when
   * the server ended. Without a listener a process warning is printed.
   */
  missed: [messages: number]
  /** The backlog is small again, after `emit` returned false. */
  drain: []
  /** A listener threw an exception. Without a listener here it is printed as a process warning. */
  error: [error: Error]
}

/**
 * Exchanges messages on a channel with the other processes of this machine, and with those that the server forwards to.
 *
 * ```ts
 * const agent = new NCAgent()
 * await agent.connect('B')
 * agent.on('log.*', packet => console.log(packet.channel, packet.event, packet.data))
 * agent.emit('log', 'TEST')
 * ```
 *
 * The agent's own listeners are called at once, in memory. All other agents receive each message once, in the order of
 * this agent. If the server goes away, the agent reconnects as soon as possible, and its messages wait. Listeners stay
 * registered when it disconnects.
 */
export class NCAgent {
  /** Events of the connection. They are separate from messages, whose events can have any name. */
  readonly events = new EventEmitter<NCAgentEvents>()
  /** Whether to print packets from other agents. Default false. */
  dumptoconsole = false
  readonly #options: NCAgentOptions
  readonly #listeners = new Listeners()
  /** Encoded heads of messages, by event. Bounded by {@link headsMax}. */
  readonly #heads = new Map<string, Buffer>()
  #connection: PersistentConnection | undefined
  #closed: Promise<void> = Promise.resolve()

  /** @throws TelepathineError `ERR_OPTION` */
  constructor(options: NCAgentOptions = {}) {
    // an unknown name without a value is no error here
    this.#options = agentOptions.read(givenOptions(options))
    const { socketdir, maxBufferBytes = 1 } = this.#options
    if (socketdir !== undefined) checkText('option socketdir', socketdir)
    checkInteger('option maxBufferBytes', maxBufferBytes, 1, Number.MAX_SAFE_INTEGER)
  }

  /** The channel in use, also while the agent connects or reconnects; otherwise undefined. */
  get channel(): string | undefined {
    return this.#connection?.channel
  }

  /** The server's id for this connection, as in `showchannel`, or undefined. */
  get uuid(): string | undefined {
    return this.#connection?.uuid
  }

  /**
   * Connects to a channel. With a callback, it is called with the result, and the promise does not reject.
   * If the callback has no parameter, a failure also causes a warning.
   *
   * A failed first attempt is not repeated. After that the agent stays connected until {@link NCAgent.disconnect}.
   *
   * Errors: the system's (`ENOENT`, `ECONNREFUSED`) if the channel does not exist; TelepathineError `ERR_OPTION` for an
   * invalid name or a second channel, `ERR_TIMEOUT`, `ERR_DENIED`, `ERR_STOPPED`.
   */
  connect(channel: string, callback?: (error?: Error) => unknown): Promise<void> {
    const connected = this.#connect(channel)
    if (callback === undefined) return connected
    return connected.then(
      () => this.#guard(() => callback()),
      (error: unknown) => {
        const { code, message: detail } = error as NodeJS.ErrnoException
        // after disconnect() the program expects no connection
        if (callback.length === 0 && code !== 'ERR_STOPPED') {
          const cause = `an agent could not connect to channel ${describe(channel)}, and does not try again`
          const remedy = 'start the server first, or handle the error that the callback of connect() receives'
          reportToAll({ code: 'ERR_PEER_LOST', subject: cause, cause, detail, remedy })
        }
        this.#guard(() => callback(error as Error))
      },
    )
  }

  /**
   * Disconnects, and resolves when all messages are delivered, after 2 s at most. If the server is away, the agent
   * tries to reach it for that time. Listeners are not called any more, and `emit` throws.
   */
  disconnect(): Promise<void> {
    const connection = this.#connection
    if (connection !== undefined) {
      this.#connection = undefined
      this.#heads.clear()
      this.#closed = Promise.all([this.#closed, connection.close()]).then(() => undefined)
    }
    return this.#closed
  }

  /**
   * Emits a message to this agent's own listeners and to all agents that the server forwards it to.
   *
   * @param event plain text of up to 1,024 bytes, not a pattern
   * @param data any value except functions, symbols and circular references; up to 8 MiB encoded
   * @param broadcast a flag in the packet, without any other effect
   * @returns false if the backlog is large, and the caller should wait for `drain` of {@link NCAgent.events}. The
   * message is sent all the same.
   * @throws TelepathineError `ERR_STOPPED` without a connection, `ERR_KEY` for an invalid event name, `ERR_VALUE`,
   * `ERR_TOO_LARGE`, `ERR_OVERLOAD` if too many bytes wait. The message is not emitted then.
   */
  emit(event: string, data?: unknown, broadcast = false): boolean {
    const connection = this.#connection
    if (connection === undefined) {
      throw new TelepathineError('ERR_STOPPED', `emit ${describe(event)}: not connected, call connect(channel) first`)
    }
    const head = this.#head(connection.channel, event, broadcast)
    const frame = encodeValue(data, dataBytesMax, head.length)
    frame.set(head)
    const hasRoom = connection.send(frame)
    if (this.#listeners.has(event)) this.#call({ channel: connection.channel, broadcast, event, data })
    return hasRoom
  }

  /**
   * Adds a listener for packets whose whole event name matches a pattern: `log` matches only itself, `log.*` every name
   * that begins with it, `.*` all. Such a string is a regular expression without look-ahead and back references.
   * A `RegExp` matches as its `test` does, so also a part of the name.
   *
   * @throws TelepathineError `ERR_KEY` for an invalid pattern, `ERR_OPTION` for an invalid listener
   */
  on<T = unknown>(pattern: string | RegExp, listener: (packet: NCPacket<T>) => unknown): this {
    this.#listeners.add(pattern, listener as NCListener)
    return this
  }

  /** Adds a listener that is called once; see {@link NCAgent.on}. */
  once<T = unknown>(pattern: string | RegExp, listener: (packet: NCPacket<T>) => unknown): this {
    this.#listeners.add(pattern, listener as NCListener, { once: true })
    return this
  }

  /** Removes a listener that was added with an equal pattern. */
  removeListener<T = unknown>(pattern: string | RegExp, listener: (packet: NCPacket<T>) => unknown): this {
    this.#listeners.remove(pattern, listener as NCListener)
    return this
  }

  /** The same as {@link NCAgent.disconnect}, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.disconnect()
  }

  async #connect(channel: string): Promise<void> {
    const fault = channelNameFault(channel)
    if (fault !== undefined) {
      throw refuse('channel', channel, fault)
    }
    if (this.#connection !== undefined) {
      const current = describe(this.#connection.channel)
      throw new TelepathineError('ERR_OPTION', `already connected to channel ${current}; call disconnect() first`)
    }
    const { socketdir, maxBufferBytes = 64 * 1024 * 1024 } = this.#options
    const connection = new PersistentConnection(channel, socketdir, maxBufferBytes, {
      connected: (uuid) => this.#notify('connect', uuid),
      message: (frame) => this.#receive(frame),
      disconnected: () => this.#notify('disconnect'),
      undelivered: (frames) => {
        this.#lost('undelivered', frames.length, `${frames.length} messages on channel ${channel} may not have arrived`)
        this.#notify('undelivered', frames.map(decodePacket))
      },
      missed: (messages) => {
        this.#lost('missed', messages, `an agent on channel ${channel} was too slow, and missed ${messages} messages`)
        this.#notify('missed', messages)
      },
      drained: () => this.#notify('drain'),
    })
    this.#connection = connection
    try {
      // The messages of the previous connection go first.
      await this.#closed
      await connection.open()
    } catch (error) {
      if (this.#connection === connection) void this.disconnect()
      throw error
    }
  }

  #receive(frame: Uint8Array): void {
    const parts = messageParts(frame)
    if (parts === undefined) return
    if (this.dumptoconsole) this.#guard(() => console.log(formatPacket(decodePacket(frame))))
    if (!this.#listeners.has(eventOf(frame, parts.channelEnd, parts.eventEnd))) return
    try {
      this.#call(decodePacket(frame))
    } catch (error) {
      this.#report(error)
    }
  }

  #call(packet: NCPacket): void {
    this.#listeners.call(packet, (error) => this.#report(error))
  }

  #head(channel: string, event: string, broadcast: boolean): Buffer {
    const cached = broadcast ? undefined : this.#heads.get(event)
    if (cached !== undefined) return cached
    const bytes = isText(event) ? Buffer.byteLength(event) : 0
    if (bytes === 0 || bytes > eventBytesMax) {
      const rule = `a string of 1 to ${eventBytesMax} bytes`
      throw refuse('event', event, rule, 'ERR_KEY')
    }
    const head = encodeHead(channel, event, broadcast)
    if (!broadcast) this.#heads.set(event, head)
    dropOldest(this.#heads, headsMax)
    return head
  }

  /** Calls user code, and reports its exception or rejected promise. */
  #guard(call: () => unknown): void {
    try {
      const result = call()
      if (result instanceof Promise) result.catch((error: unknown) => this.#report(error))
    } catch (error) {
      this.#report(error)
    }
  }

  #notify<E extends keyof NCAgentEvents>(event: E, ...values: NCAgentEvents[E]): void {
    this.#guard(() => outsideRequest(() => (this.events as EventEmitter).emit(event, ...values)))
  }

  #lost(event: 'undelivered' | 'missed', count: number, cause: string): void {
    const isHeard = this.events.listenerCount(event) > 0
    const code = event === 'missed' ? 'ERR_OVERLOAD' : 'ERR_PEER_LOST'
    const remedy = `listen to the event ${event} of agent.events`
    reportToAll({ code, subject: 'netcluster', cause, remedy, lost: 'messages', count, isHeard })
  }

  #report(thrown: unknown): void {
    const error = thrown instanceof Error ? thrown : new Error(String(thrown))
    if (this.events.listenerCount('error') > 0) this.events.emit('error', error)
    else warnUnheard(error)
  }
}
