import type { Msg, NatsConnection } from '@nats-io/transport-node'
import { useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { Puller } from '../../../lib/queue/jetstream/puller.js'
import { until } from '../../fixtures/until.js'

interface PullRequest {
  readonly inbox: string
  left: number
}

/**
 * A fake JetStream server-side consumer. It serves open pull requests round-robin. When a request ends, it reports how
 * many of the requested messages were not delivered.
 */
class ServerConsumer {
  /** How many messages each request asked for. */
  readonly batches: number[] = []
  /** Open requests in the order in which they are served. */
  #requests: PullRequest[] = []
  readonly #inboxes = new Map<string, (error: null, message: Msg) => void>()
  /** Called just before an inbox subscription closes, so that a test can deliver a last message to it. */
  closing: () => void = () => undefined
  isClosed = false
  /** Whether the server is unresponsive. */
  isBlocked = false

  get connection(): NatsConnection {
    const connection = {
      isClosed: () => this.isClosed,
      subscribe: (subject: string, { callback }: { callback: (error: null, message: Msg) => void }) => {
        this.#inboxes.set(subject, callback)
        const unsubscribe = (): void => {
          this.#inboxes.delete(subject)
          this.#requests = this.#requests.filter(({ inbox }) => inbox !== subject)
        }
        const drain = async (): Promise<void> => {
          if (this.isBlocked) await new Promise(() => undefined)
          this.closing()
          unsubscribe()
        }
        return { unsubscribe, drain }
      },
      publish: (_: string, request: string, { reply }: { reply: string }) => {
        if (this.isClosed) throw new Error('closed connection')
        const { batch } = JSON.parse(request) as { batch: number }
        this.batches.push(batch)
        this.#requests.push({ inbox: reply, left: batch })
      },
    }
    return connection as unknown as NatsConnection
  }

  send(data: string): void {
    const next = this.#requests.shift()
    if (next === undefined) return
    if (--next.left > 0) this.#requests.push(next)
    this.#inboxes.get(next.inbox)?.(null, { subject: 'a job', data: Buffer.from(data) } as unknown as Msg)
  }

  /** Ends the oldest open request with the status `code`. */
  end(code: number, hasLeftHeader = true): void {
    const { inbox, left } = this.#requests.shift() as PullRequest
    const headers = { code, get: () => (hasLeftHeader ? String(left) : '') }
    this.#inboxes.get(inbox)?.(null, { subject: inbox, data: Buffer.alloc(0), headers } as unknown as Msg)
  }

  /** Sends a heartbeat for each open request. */
  beat(): void {
    for (const { inbox } of this.#requests) {
      const headers = { code: 100, get: () => '' }
      this.#inboxes.get(inbox)?.(null, { subject: inbox, data: Buffer.alloc(0), headers } as unknown as Msg)
    }
  }

  /** Drops all open requests without telling the client. */
  forget(): void {
    this.#requests = []
  }

  /** The total number of messages that the open requests are still waiting for. */
  get open(): number {
    return this.#requests.reduce((sum, { left }) => sum + left, 0)
  }
}

function pulling(t: Test, slots: number, pullMs?: number) {
  const consumer = new ServerConsumer()
  const received: string[] = []
  const restored: string[] = []
  const deps = {
    nc: consumer.connection,
    subject: 'next',
    receive: ({ data }: Msg) => void received.push(Buffer.from(data).toString()),
    restore: async () => void restored.push('consumer'),
  }
  const puller = new Puller(deps, slots, pullMs)
  t.teardown(() => puller.stop())
  return { consumer, puller, received, restored }
}

const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

t.test('sends one pull request for all slots freed in the same event loop iteration', async (t) => {
  const { consumer, puller } = pulling(t, 3)
  consumer.send('a')
  consumer.send('b')
  await turn()
  t.strictSame(consumer.batches, [3])
  puller.releaseSlot()
  puller.releaseSlot()
  await turn()
  t.strictSame(consumer.batches, [3, 2])
})

t.test('requests messages for the free slots after a pull request expires', async (t) => {
  const { consumer, puller } = pulling(t, 3)
  consumer.send('short')
  puller.releaseSlot()
  await turn()
  consumer.send('long')
  consumer.send('long')
  t.equal(consumer.open, 1)
  consumer.end(408)
  await turn()
  t.equal(consumer.open, 1, 'one slot of three is free')
  consumer.send('next')
  await turn()
  t.equal(consumer.open, 0)
})

t.test('replaces all pull requests if one ends without reporting how many messages it had left', async (t) => {
  const { consumer, puller } = pulling(t, 3)
  consumer.send('a')
  puller.releaseSlot()
  await turn()
  t.equal(consumer.open, 3)
  consumer.end(409, false)
  await until(() => consumer.batches.length === 3)
  t.equal(consumer.open, 3)
})

t.test('replaces its pull requests if their expiry notifications are lost', async (t) => {
  const { consumer, puller } = pulling(t, 3, 50)
  consumer.send('a')
  consumer.forget()
  puller.releaseSlot()
  await until(() => consumer.open === 3)
  t.ok(consumer.batches.length > 2)
})

t.test('recreates the JetStream consumer if the server does not respond or reports it missing', async (t) => {
  const { consumer, restored } = pulling(t, 3, 50)
  consumer.forget()
  await until(() => restored.length === 1 && consumer.open === 3)
  consumer.end(409, false)
  await until(() => restored.length === 2 && consumer.open === 3)
})

t.test('replaces its pull requests when heartbeats stop', async (t) => {
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  t.teardown(() => clock.restore())
  const { consumer, restored } = pulling(t, 3)
  for (let beats = 0; beats < 4; beats++) {
    await clock.tickAsync(2_500)
    consumer.beat()
  }
  t.strictSame([restored.length, consumer.batches], [0, [3]], 'not while heartbeats arrive')
  consumer.forget()
  await clock.tickAsync(7_000)
  await turn()
  t.strictSame([restored.length, consumer.open], [1, 3])
})

t.test('renew() requests only as many messages as the old pull requests were still waiting for', async (t) => {
  const { consumer, puller, received } = pulling(t, 3)
  consumer.send('a')
  consumer.closing = () => consumer.send('late')
  await puller.renew()
  await until(() => consumer.batches.length === 2)
  t.strictSame([received, consumer.open], [['a', 'late'], 1])
})

t.test('receives messages that are still in flight during stop()', async (t) => {
  const { consumer, puller, received } = pulling(t, 3)
  consumer.send('a')
  consumer.closing = () => consumer.send('b')
  await puller.stop()
  consumer.send('c')
  t.strictSame(received, ['a', 'b'])
  puller.releaseSlot()
  await turn()
  t.strictSame(consumer.batches, [3], 'a stopped puller sends no requests')
})

t.test('stops even if the server is unresponsive', async (t) => {
  const { consumer, puller, received } = pulling(t, 3)
  consumer.isBlocked = true
  await puller.stop()
  consumer.send('late')
  t.strictSame(received, [])
  consumer.isBlocked = false
})

t.test('no requests are sent over a closed connection', async (t) => {
  const { consumer, puller } = pulling(t, 3)
  consumer.send('a')
  consumer.isClosed = true
  puller.releaseSlot()
  await turn()
  t.strictSame(consumer.batches, [3])
})
