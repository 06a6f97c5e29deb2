import type { NCAgent, NCConfig, NCPacket } from '../../netcluster/index.js'
import { explainError } from '../settings/diagnostics.js'
import { readServerConfig } from '../settings/server-config.js'

const responseTimeoutMs = 10_000

/** The shell's functions by name, each with a usage example. */
type ShellFunctions = Readonly<
  Record<string, { readonly usage: string; readonly run: (...values: unknown[]) => unknown }>
>

/** Implements the `ncclient` shell's functions as requests to the server on its `control` channel. */
export class ControlRequests {
  readonly #agent: NCAgent
  readonly functions: ShellFunctions = {
    showconfig: { usage: 'showconfig()', run: () => this.#request('showconfig', '') },
    reloadconfig: { usage: `reloadconfig('/path/to/config.json')`, run: (path) => this.#reloadConfig(path) },
    reloaconfig: { usage: `reloaconfig('/path/to/config.json')`, run: (path) => this.#reloadConfig(path) },
    showchannel: { usage: `showchannel('A')`, run: (channel) => this.#request('showchannel', channel) },
    showclient: {
      usage: `showclient('A', 'uuid')`,
      run: (channel, client) => this.#request('showclient', { channel, client }),
    },
    emit: { usage: `nc.emit('event', data)`, run: (event, data) => this.#agent.emit(event as string, data) },
  }

  constructor(agent: NCAgent) {
    this.#agent = agent
  }

  /** The value that the shell prints for `nc`. */
  get agent(): object {
    return { channel: this.#agent.channel, uuid: this.#agent.uuid }
  }

  /** Returns the names of the server's channels. */
  async channels(): Promise<string[]> {
    const config = (await this.#request('showconfig', '')) as NCConfig
    return Object.keys(config.channels)
  }

  async #reloadConfig(path: unknown): Promise<unknown> {
    if (typeof path !== 'string') throw new Error(`path must be a string, as in reloadconfig('/path/to/config.json')`)
    return this.#request('reloadconfig', await readServerConfig(path)).catch((cause: unknown) => {
      throw new Error(explainError(cause), { cause })
    })
  }

  /** Sends a request and waits for the response. Responses arrive in request order. */
  async #request(request: string, data: unknown): Promise<unknown> {
    if (this.#agent.uuid === undefined) throw new Error(`${request}: not connected to the server; try again later`)
    const event = `nc-control-${request}`
    const response = await new Promise<unknown>((resolve, reject) => {
      const onResponse = (packet: NCPacket): void => {
        clearTimeout(timer)
        resolve(packet.data)
      }
      const timer = setTimeout(() => {
        this.#agent.removeListener(`${event}-response`, onResponse)
        reject(new Error(`${request}: no response within ${responseTimeoutMs / 1_000} s; is startcontrol set?`))
      }, responseTimeoutMs)
      this.#agent.once(`${event}-response`, onResponse)
      this.#agent.emit(event, data)
    })
    const { error } = Object(response) as { error?: unknown }
    if (typeof error === 'string') throw new Error(error)
    return response
  }
}
