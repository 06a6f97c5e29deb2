/** Publishes or subscribes to many events through a Redis or NATS server. */
import { connectNats } from '../lib/nats.js'
import { payloadNumber, payload } from '../lib/payload.js'
import { connectRedis } from '../lib/redis.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'
import type { ReceiveStats } from './events.js'

/**
 * A connection to the Redis or NATS server. `flush` resolves when the server has received all events published so far.
 */
interface EventClient {
  publish(text: string): void
  flush(): Promise<unknown>
  subscribe(onEvent: (text: string) => void): Promise<void>
}

/** Number of events to publish before waiting for the server to receive them, so that unsent events don't pile up. */
const eventsPerFlush = 2_000

let client: EventClient
let received: ReceiveStats = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }

async function createRedisClient(port: number): Promise<EventClient> {
  const redis = await connectRedis(port)
  let last: Promise<unknown> = Promise.resolve()
  return {
    publish: (text) => {
      last = redis.publish('tick', text)
    },
    flush: () => last,
    async subscribe(onEvent) {
      redis.on('message', (_channel, text) => onEvent(text))
      await redis.subscribe('tick')
    },
  }
}

async function createNatsClient(port: number): Promise<EventClient> {
  const decoder = new TextDecoder()
  const nats = await connectNats(port)
  return {
    publish: (text) => nats.publish('tick', Buffer.from(text)),
    flush: () => nats.flush(),
    async subscribe(onEvent) {
      nats.subscribe('tick', {
        callback: (error, { data }) => onEvent(error === null ? decoder.decode(data) : `${error}`),
      })
      await nats.flush()
    },
  }
}

const commands = {
  async connect(kind: 'redis' | 'nats', port: number): Promise<void> {
    client = await (kind === 'redis' ? createRedisClient : createNatsClient)(port)
  },

  hear: () =>
    client.subscribe((text) => {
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
      client.publish(payload(n))
      if (n % eventsPerFlush !== eventsPerFlush - 1) continue
      // Wait for the previous batch rather than this one, so that the publisher and the server work concurrently.
      const flushed = client.flush()
      await previous
      previous = flushed
    }
    await client.flush()
    return { startedAt }
  },

  received: (): ReceiveStats => ({ ...received, cpuMs: cpuMs() }),
}

/** Commands for the parent process. */
export type BrokerEventsCommands = typeof commands

serve(commands)
