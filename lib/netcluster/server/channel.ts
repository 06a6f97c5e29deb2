import { createServer, type Server } from 'node:net'
import { createDebug } from '../../common/debug.js'
import { AgentConnection, type AgentConnectionHandlers } from '../agent/agent-connection.js'
import { listenOnSocket } from '../socket-directory.js'
import type { MessageBatch } from './message-batch.js'
import { socketPath } from '../names.js'
import { reportLostMessages } from './losses.js'

const log = createDebug('telepathine:netcluster')

/** Maximum number of agents per channel. */
const maxAgents = 4_096
/** How long `close` waits for the agents to read their messages. */
const closeTimeoutMs = 5_000

/** Handles the events of a {@link Channel}. */
export interface ChannelHandlers extends Pick<AgentConnectionHandlers, 'onMessages'> {
  /** Called if messages were lost when the channel closed. */
  onError(error: Error): void
}

/** A channel: the socket on which the server listens, and the agents connected to it. */
export class Channel {
  readonly name: string
  readonly #server: Server
  /** The connected agents, keyed by UUID. Bounded by {@link maxAgents}. */
  readonly agents = new Map<string, AgentConnection>()
  /** All connections, including those that haven't completed the handshake yet. */
  readonly #connections = new Set<AgentConnection>()
  readonly #onError: ChannelHandlers['onError']
  #isActive = false

  private constructor(name: string, socketdir: string | undefined, { onMessages, onError }: ChannelHandlers) {
    this.name = name
    this.#onError = onError
    const handlers: AgentConnectionHandlers = {
      onJoin: (agent) => this.agents.set(agent.uuid, agent),
      onMessages,
      onClose: (agent) => {
        this.agents.delete(agent.uuid)
        this.#connections.delete(agent)
      },
    }
    this.#server = createServer({ pauseOnConnect: true }, (socket) => {
      const connection = new AgentConnection(socket, name, socketdir, handlers)
      this.#connections.add(connection)
      if (this.#isActive) connection.resume()
    })
    this.#server.on('error', (error) => log('%s: %s', name, error.message))
    this.#server.maxConnections = maxAgents
  }

  /** Starts reading from the agents. */
  activate(): void {
    this.#isActive = true
    for (const connection of this.#connections) connection.resume()
  }

  /**
   * Opens a channel. Agents can connect, but nothing is read from them until {@link Channel.activate} is called.
   * Rejects if another server is hosting the channel (see {@link listenOnSocket}).
   */
  static async open(name: string, socketdir: string | undefined, handlers: ChannelHandlers): Promise<Channel> {
    const channel = new Channel(name, socketdir, handlers)
    await listenOnSocket(channel.#server, socketPath(socketdir, name))
    return channel
  }

  /** Sends a batch to all agents except its sender. */
  deliver(batch: MessageBatch, sender: AgentConnection | undefined): void {
    for (const agent of this.agents.values()) if (agent !== sender) agent.deliver(batch)
  }

  /** Flushes pending messages, then closes the connections and the socket. Node.js removes the socket file. */
  async close(): Promise<void> {
    const closed = new Promise<void>((done) => this.#server.close(() => done()))
    for (const connection of this.#connections) connection.end()
    const overdue = setTimeout(() => this.#forceClose(), closeTimeoutMs)
    await Promise.all([closed, ...[...this.#connections].map((connection) => connection.closed)])
    clearTimeout(overdue)
  }

  #forceClose(): void {
    for (const connection of this.#connections) {
      const {
        unflushedMessages,
        info: { pid },
      } = connection
      connection.destroy()
      if (unflushedMessages === 0) continue
      const agent = `the agent of process ${pid} on channel ${this.name}`
      const message =
        `up to ${unflushedMessages} messages were lost: ` +
        `${agent} did not read them within ${closeTimeoutMs} ms of shutdown`
      this.#onError(reportLostMessages('ERR_TIMEOUT', unflushedMessages, message))
    }
  }
}
