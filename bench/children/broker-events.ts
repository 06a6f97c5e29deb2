/** Publishes or subscribes to many events through a Redis or NATS server. */
import { connectNats } from '../lib/nats.js'
import { payloadNumber, payload } from '../lib/payload.js'
import { connectRedis } from '../lib/redis.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'
import type { ReceiveStats } from './events.js'

/** A connection to the server. `flushed` resolves when the server has received all events. */
interface EventClient {
  say(text: string): void
  flushed(): Promise<unknown>
  hear(onEvent: (text: string) => void): Promise<void>
}

/** Number of events published between flushes, which keep them from piling up. */
const flushWindow = 2_000

let client: EventClient
let received: ReceiveStats = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }

async function redisClient(port: number): Promise<EventClient> {
  const redis = await connectRedis(port)
  let last: Promise<unknown> = Promise.resolve()
  return {
    say: (text) => {
      last = redis.publish('tick', text)
    },
    flushed: () => last,
    async hear(onEvent) {
      redis.on('message', (_channel, text) => onEvent(text))
      await redis.subscribe('tick')
    },
  }
}

async function natsClient(port: number): Promise<EventClient> {
  const decoder = new TextDecoder()
  const nats = await connectNats(port)
  return {
    say: (text) => nats.publish('tick', Buffer.from(text)),
    flushed: () => nats.flush(),
    async hear(onEvent) {
      nats.subscribe('tick', {
        callback: (error, { data }) => onEvent(error === null ? decoder.decode(data) : `${error}`),
      })
      await nats.flush()
    },
  }
}

const commands = {
  async connect(kind: 'redis' | 'nats', port: number): Promise<void> {
    client = await (kind === 'redis' ? redisClient : natsClient)(port)
  },

  hear: () =>
    client.hear((text) => {
      const n = payloadNumber(text)
      if (n !== received.count) received.outOfOrder += 1
      received.count += 1
      received.last = now()
    }),

  clear(): void {
    received = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
  },

  async say(count: number): Promise<{ startedAt: number }> {
    const startedAt = now()
    let previous: Promise<unknown> = Promise.resolve()
    for (let n = 0; n < count; n++) {
      client.say(payload(n))
      if (n % flushWindow !== flushWindow - 1) continue
      // Keep one window in flight, so that the publisher and the server work concurrently.
      const flushed = client.flushed()
      await previous
      previous = flushed
    }
    await client.flushed()
    return { startedAt }
  },

  received: (): ReceiveStats => ({ ...received, cpuMs: cpuMs() }),
}

/** Commands for the parent process. */
export type BrokerEventsCommands = typeof commands

serve(commands)
