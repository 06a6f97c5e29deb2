/** A channel server, or an agent that sends or receives. */
import { once } from 'node:events'
import { NCAgent, NCServer } from '../../lib/netcluster/index.js'
import { numberOf, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'
import type { Reception } from './events.js'

let received: Reception = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
let agent: NCAgent

function hear(text: string): void {
  const n = numberOf(text)
  if (n !== received.count) received.outOfOrder += 1
  received.count += 1
  received.last = now()
}

const commands = {
  /** Serves two channels, of which A propagates to B. Returns the time when the server is up. */
  async serve(socketdir: string): Promise<number> {
    const server = new NCServer()
    server.config = {
      socketdir,
      connecttonet: false,
      channels: { control: {}, A: { propagatetochannels: '^B$' }, B: {} },
    }
    await server.start()
    return now()
  },

  async join(socketdir: string, channel: string): Promise<void> {
    agent = new NCAgent({ socketdir })
    agent.on<string>('tick', (packet) => hear(packet.data))
    await agent.connect(channel)
  },

  /** Returns the time of the agent's next connection. */
  async reconnected(): Promise<number> {
    await once(agent.events, 'connect')
    return now()
  },

  async say(count: number): Promise<{ begun: number }> {
    const begun = now()
    for (let n = 0; n < count; n++) if (!agent.emit('tick', payload(n))) await once(agent.events, 'drain')
    return { begun }
  },

  clear(): void {
    received = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
  },

  received: (): Reception => ({ ...received, cpuMs: cpuMs() }),
}

/** Commands for the parent process. */
export type ChannelsCommands = typeof commands

serve(commands)
