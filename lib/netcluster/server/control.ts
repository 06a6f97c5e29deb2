import { describeValue, invalidArgument } from '../../common/arguments.js'
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import type { AgentConnection, ClientInfo } from '../agent/agent-connection.js'
import type { NCConfig } from '../config.js'
import { controlChannel } from '../names.js'
import { decodePacket, encodeHeader } from '../packet.js'
import { encodeValue } from '../../common/codec/values.js'

/** Maximum size of a response, in bytes. */
const maxResponseBytes = 1024 * 1024
/** Maximum number of pending requests across all agents. Requests queue up while a reload is in progress. */
const maxPendingRequests = 64

/** The server operations that control requests can use. */
export interface ControlHandlerDeps {
  /** Returns the active configuration, with the network key redacted. */
  showConfig(): object
  /** Returns a channel's agents, or undefined if the channel doesn't exist. */
  getAgents(channel: string): ReadonlyMap<string, AgentConnection> | undefined
  reload(config: NCConfig): Promise<unknown>
}

/**
 * Handles the requests that agents emit on the `control` channel, as events named `nc-control-<request>`. The response
 * uses the same name with `-response` appended, and is sent only to the requesting agent. Requests are handled one at a
 * time. If one fails, the response is `{ error, code }`.
 */
export class ControlHandler {
  readonly #server: ControlHandlerDeps
  #pendingCount = 0
  #requestQueue: Promise<void> = Promise.resolve()

  constructor(server: ControlHandlerDeps) {
    this.#server = server
  }

  /** Handles a message on the `control` channel, if it is a request. */
  receive(agent: AgentConnection, frame: Uint8Array): void {
    const event = parseRequestEvent(frame)
    if (event === undefined) return
    if (this.#pendingCount >= maxPendingRequests) return this.#respond(agent, event, busyResponse())
    this.#pendingCount++
    this.#requestQueue = this.#requestQueue.then(async () => {
      try {
        this.#respond(agent, event, await this.#handleRequest(event, decodePacket(frame).data))
      } catch (error) {
        this.#respond(agent, event, errorResponse(error))
      } finally {
        this.#pendingCount--
      }
    })
  }

  async #handleRequest(event: string, data: unknown): Promise<unknown> {
    switch (event) {
      case 'nc-control-showconfig':
        return this.#server.showConfig()
      case 'nc-control-showchannel':
        return [...this.#requireAgents(data).keys()]
      case 'nc-control-showclient':
        return this.#getClientInfo(data)
      case 'nc-control-reloadconfig':
        await this.#server.reload(data as NCConfig)
        return 'done'
      default:
        throw invalidArgument('event', event, `one of ${requestEvents.join(', ')}`)
    }
  }

  #requireAgents(channel: unknown): ReadonlyMap<string, AgentConnection> {
    const agents = typeof channel === 'string' ? this.#server.getAgents(channel) : undefined
    if (agents === undefined)
      throw new TelepathineError('ERR_OPTION', `channel ${describeValue(channel)} does not exist`)
    return agents
  }

  #getClientInfo(data: unknown): ClientInfo {
    const { channel, client: uuid } = Object(data) as { channel?: unknown; client?: unknown }
    const agent = this.#requireAgents(channel).get(String(uuid))
    if (agent !== undefined) return agent.info
    throw new TelepathineError(
      'ERR_OPTION',
      `client ${describeValue(uuid)} does not exist in channel ${describeValue(channel)}`,
    )
  }

  #respond(agent: AgentConnection, event: string, data: unknown): void {
    const header = encodeHeader(controlChannel, `${event}-response`)
    let frame: BorrowedBytes
    try {
      frame = encodeValue(data, maxResponseBytes, header.length)
    } catch (error) {
      frame = encodeValue(errorResponse(error), maxResponseBytes, header.length)
    }
    frame.set(header)
    agent.reply(Uint8Array.from(frame))
  }
}

const requestEvents = ['showconfig', 'showchannel', 'showclient', 'reloadconfig'].map((name) => `nc-control-${name}`)

/** Returns a message's event name if it is a request, and undefined otherwise. */
function parseRequestEvent(frame: Uint8Array): string | undefined {
  try {
    const { event } = decodePacket(frame)
    return event.startsWith('nc-control-') && !event.endsWith('-response') ? event : undefined
  } catch {
    return undefined
  }
}

function busyResponse(): object {
  return errorResponse(new TelepathineError('ERR_BUSY', `${maxPendingRequests} requests are already pending`))
}

function errorResponse(error: unknown): object {
  const { message, code } = error as NodeJS.ErrnoException
  return { error: message, code }
}
