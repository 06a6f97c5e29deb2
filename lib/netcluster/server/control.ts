import { describe, refuse } from '../../common/arguments.js'
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import type { AgentConnection, ClientInfo } from '../agent/agent-connection.js'
import type { NCConfig } from '../config.js'
import { controlChannel } from '../names.js'
import { decodePacket, encodeHead } from '../packet.js'
import { encodeValue } from '../../common/codec/values.js'

/** Largest response, in bytes. */
const responseBytesMax = 1024 * 1024
/** Most pending requests of all agents. Requests wait while a reload is in progress. */
const pendingMax = 64

/** What requests can do to a server. */
export interface ControlledServer {
  /** The active configuration, without its network key. */
  showConfig(): object
  /** The agents of a channel; undefined if the channel does not exist. */
  agentsOf(channel: string): ReadonlyMap<string, AgentConnection> | undefined
  reload(config: NCConfig): Promise<unknown>
}

/**
 * Answers the requests that agents emit on the channel `control`, with events named `nc-control-<request>`. The
 * response has the same name with `-response` appended, and goes to the requesting agent alone. Requests are served one
 * after the other. An error is answered with `{ error, code }`.
 */
export class Control {
  readonly #server: ControlledServer
  #pending = 0
  #last: Promise<void> = Promise.resolve()

  constructor(server: ControlledServer) {
    this.#server = server
  }

  /** Serves a message of the channel `control`, if it is a request. */
  receive(agent: AgentConnection, frame: Uint8Array): void {
    const event = eventIfRequest(frame)
    if (event === undefined) return
    if (this.#pending >= pendingMax) return this.#respond(agent, event, busy())
    this.#pending++
    this.#last = this.#last.then(async () => {
      try {
        this.#respond(agent, event, await this.#serve(event, decodePacket(frame).data))
      } catch (error) {
        this.#respond(agent, event, failure(error))
      } finally {
        this.#pending--
      }
    })
  }

  async #serve(event: string, data: unknown): Promise<unknown> {
    switch (event) {
      case 'nc-control-showconfig':
        return this.#server.showConfig()
      case 'nc-control-showchannel':
        return [...this.#agents(data).keys()]
      case 'nc-control-showclient':
        return this.#agent(data)
      case 'nc-control-reloadconfig':
        await this.#server.reload(data as NCConfig)
        return 'done'
      default:
        throw refuse('event', event, `one of ${requests.join(', ')}`)
    }
  }

  #agents(channel: unknown): ReadonlyMap<string, AgentConnection> {
    const agents = typeof channel === 'string' ? this.#server.agentsOf(channel) : undefined
    if (agents === undefined) throw new TelepathineError('ERR_OPTION', `channel ${describe(channel)} does not exist`)
    return agents
  }

  #agent(data: unknown): ClientInfo {
    const { channel, client: uuid } = Object(data) as { channel?: unknown; client?: unknown }
    const agent = this.#agents(channel).get(String(uuid))
    if (agent !== undefined) return agent.info
    throw new TelepathineError('ERR_OPTION', `client ${describe(uuid)} does not exist in channel ${describe(channel)}`)
  }

  #respond(agent: AgentConnection, event: string, data: unknown): void {
    const head = encodeHead(controlChannel, `${event}-response`)
    let frame: BorrowedBytes
    try {
      frame = encodeValue(data, responseBytesMax, head.length)
    } catch (error) {
      frame = encodeValue(failure(error), responseBytesMax, head.length)
    }
    frame.set(head)
    agent.reply(Uint8Array.from(frame))
  }
}

const requests = ['showconfig', 'showchannel', 'showclient', 'reloadconfig'].map((name) => `nc-control-${name}`)

/** Returns the event name of a request; undefined for other messages. */
function eventIfRequest(frame: Uint8Array): string | undefined {
  try {
    const { event } = decodePacket(frame)
    return event.startsWith('nc-control-') && !event.endsWith('-response') ? event : undefined
  } catch {
    return undefined
  }
}

function busy(): object {
  return failure(new TelepathineError('ERR_BUSY', `${pendingMax} requests are already pending`))
}

function failure(error: unknown): object {
  const { message, code } = error as NodeJS.ErrnoException
  return { error: message, code }
}
