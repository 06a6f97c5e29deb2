/** A channel server, or an agent that sends or receives messages. */
import { once } from 'node:events'
import { NCAgent, NCServer } from '../../lib/netcluster/index.js'
import { payloadNumber, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'
import type { ReceiveStats } from './events.js'

let received: ReceiveStats = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
let agent: NCAgent

function recordMessage(text: string): void {
  const n = payloadNumber(text)
  if (n !== received.count) received.outOfOrder += 1
  received.count += 1
  received.last = now()
}

const commands = {
  /** Serves channels A and B, where A propagates to B. Returns the time at which the server came up. */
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
    agent.on<string>('tick', (packet) => recordMessage(packet.data))
    await agent.connect(channel)
  },

  /** Waits for the agent to reconnect, and returns the time at which it did. */
  async reconnected(): Promise<number> {
    await once(agent.events, 'connect')
    return now()
  },

  async say(count: number): Promise<{ startedAt: number }> {
    const startedAt = now()
    for (let n = 0; n < count; n++) if (!agent.emit('tick', payload(n))) await once(agent.events, 'drain')
    return { startedAt }
  },

  clear(): void {
    received = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
  },

  received: (): ReceiveStats => ({ ...received, cpuMs: cpuMs() }),
}

/** Commands for the parent process. */
export type ChannelsCommands = typeof commands

serve(commands)
