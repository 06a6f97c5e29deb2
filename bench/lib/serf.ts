import { connect, type Socket } from 'node:net'
import { Packr } from 'msgpackr'
import { startServer, type Server } from './servers.js'
import { freePorts } from './peers.js'
import { now } from './time.js'

/** A running Serf agent. */
export interface SerfAgent {
  readonly name: string
  readonly pid: number
  /** Joins the cluster through the given agents. */
  join(seeds: readonly string[]): Promise<void>
  /** Returns the number of members that this agent considers alive. */
  countAlive(): Promise<number>
  /** Whether this agent considers the named member to have failed. */
  isFailed(name: string): Promise<boolean>
  /** Sends a user event, and returns the time just before sending. */
  say(name: string, payload: string): Promise<number>
  /** Returns when this agent received the named user event, or 0 if it hasn't yet. */
  received(name: string): number
  signal(signal: 'SIGKILL' | 'SIGSTOP' | 'SIGCONT'): void
  end(): Promise<void>
}

const packr = new Packr({ useRecords: false, mapsAsObjects: true })

/** A response header in Serf's RPC protocol. For some commands, it is followed by a body. */
interface ResponseHeader {
  Seq: number
  Error: string
}

/** A connection to an agent using version 1 of Serf's RPC protocol, which is a stream of MessagePack objects. */
class SerfConnection {
  readonly #socket: Socket
  readonly #pendingRequests = new Map<number, { hasBody: boolean; isStream: boolean; resolve(body: unknown): void }>()
  #seq = 0
  #unparsedBytes: Buffer = Buffer.alloc(0)
  #pendingHeader: ResponseHeader | undefined

  private constructor(socket: Socket) {
    this.#socket = socket
      .setNoDelay()
      .on('data', (bytes: Buffer) => this.#read(bytes))
      .on('error', () => {})
  }

  static async open(port: number): Promise<SerfConnection> {
    const socket = await new Promise<Socket>((resolve, reject) => {
      const opened = connect(port, '127.0.0.1', () => resolve(opened)).once('error', reject)
    })
    const connection = new SerfConnection(socket)
    await connection.request('handshake', { Version: 1 }, false)
    return connection
  }

  request(command: string, body: object | undefined, hasBody: boolean): Promise<unknown> {
    return new Promise((resolve) => this.#send(command, body, { hasBody, isStream: false, resolve }))
  }

  /** Subscribes to future records of the given type. */
  stream(type: string, each: (record: unknown) => void): Promise<void> {
    return new Promise((resolve) => {
      // The first response only confirms the subscription.
      let isSubscribed = false
      const on = {
        hasBody: false,
        isStream: true,
        resolve: (record: unknown) => {
          if (isSubscribed) each(record)
          else resolve()
          isSubscribed = true
          on.hasBody = true
        },
      }
      this.#send('stream', { Type: type }, on)
    })
  }

  close(): void {
    this.#socket.destroy()
  }

  #send(
    command: string,
    body: object | undefined,
    waiting: { hasBody: boolean; isStream: boolean; resolve(body: unknown): void },
  ): void {
    const Seq = ++this.#seq
    this.#pendingRequests.set(Seq, waiting)
    const parts = [packr.pack({ Command: command, Seq })]
    if (body !== undefined) parts.push(packr.pack(body))
    this.#socket.write(Buffer.concat(parts))
  }

  #read(bytes: Buffer): void {
    const source = this.#unparsedBytes.length === 0 ? bytes : Buffer.concat([this.#unparsedBytes, bytes])
    const { values, end } = decodeComplete(source)
    this.#unparsedBytes = source.subarray(end)
    for (const value of values) this.#handleValue(value)
  }

  #handleValue(value: unknown): void {
    if (this.#pendingHeader !== undefined) {
      const { Seq } = this.#pendingHeader
      this.#pendingHeader = undefined
      this.#settle(Seq, value)
      return
    }
    const head = value as ResponseHeader
    if (head.Error !== '') throw new Error(`serf: ${head.Error}`)
    if (this.#pendingRequests.get(head.Seq)?.hasBody === true) this.#pendingHeader = head
    else this.#settle(head.Seq, undefined)
  }

  #settle(seq: number, body: unknown): void {
    const waiting = this.#pendingRequests.get(seq)
    if (waiting?.isStream === false) this.#pendingRequests.delete(seq)
    waiting?.resolve(body)
  }
}

/** Decodes all complete objects in the buffer, and returns them with the offset at which they end. */
function decodeComplete(source: Buffer): { values: unknown[]; end: number } {
  const values: unknown[] = []
  try {
    packr.unpackMultiple(source, (value: unknown) => void values.push(value))
    return { values, end: source.length }
  } catch (error) {
    // The last object is incomplete, and msgpackr reports where it starts.
    const { lastPosition } = error as { lastPosition?: number }
    if (lastPosition === undefined) throw error
    return { values, end: lastPosition }
  }
}

/** Starts agents that have not joined each other yet. */
export async function startSerfAgents(count: number): Promise<SerfAgent[]> {
  const ports = await freePorts(2 * count)
  return Promise.all(Array.from({ length: count }, (_, i) => startSerf(ports[2 * i] ?? 0, ports[2 * i + 1] ?? 0)))
}

/**
 * Makes each agent join all the agents before it. With a single seed, an agent can miss another until their next full
 * state exchange.
 */
export async function joinAll(agents: readonly SerfAgent[]): Promise<void> {
  const names = agents.map(({ name }) => name)
  for (const [i, agent] of agents.entries()) if (i > 0) await agent.join(names.slice(0, i))
}

async function startSerf(port: number, rpc: number): Promise<SerfAgent> {
  const name = `127.0.0.1:${port}`
  const received = new Map<string, number>()
  const server: Server = await startServer('serf', rpc, () => [
    'agent',
    '-node',
    name,
    '-bind',
    name,
    '-rpc-addr',
    `127.0.0.1:${rpc}`,
    '-log-level',
    'err',
  ])
  const connection = await SerfConnection.open(rpc)
  await connection.stream('user', (record) => void received.set((record as { Name: string }).Name, now()))
  return {
    name,
    pid: server.pid,
    async join(seeds) {
      await connection.request('join', { Existing: seeds, Replay: false }, true)
    },
    countAlive: async () => {
      const stats = (await connection.request('stats', undefined, true)) as { serf: Record<string, string> }
      return Number(stats.serf['members']) - Number(stats.serf['failed']) - Number(stats.serf['left'])
    },
    async isFailed(member) {
      const response = await connection.request('members-filtered', { Name: member, Status: 'failed' }, true)
      return (response as { Members: unknown[] | null }).Members?.length === 1
    },
    async say(event, payload) {
      const at = now()
      await connection.request('event', { Name: event, Payload: payload, Coalesce: false }, false)
      return at
    },
    received: (event) => received.get(event) ?? 0,
    signal: (signal) => server.signal(signal),
    async end() {
      connection.close()
      await server.end()
    },
  }
}
