import type { DatabasePool } from '../../queue/postgres/address.js'
import { openStored, type Queue, type QueueOptions, settingsOf } from '../../queue/queue.js'
import type { MemoryQueue } from './memory-queue.js'

/**
 * Opens a new, empty queue in memory, for tests.
 *
 * @throws TelepathineError `ERR_OPTION` by rejection
 */
export function openQueue(url: 'memory:', options?: QueueOptions): Promise<MemoryQueue>
/**
 * Opens a queue for durable work. The URL selects its engine:
 *
 * - `file:./queue` is a folder, for any number of processes on this machine. Requires the package `lmdb`.
 * - `postgres://user:password@host/database` is PostgreSQL. Requires `pg`, whose `Pool` may stand for the URL.
 * - `nats://host:4222` is NATS JetStream. Requires `@nats-io/jetstream` and `@nats-io/transport-node`.
 * - `amqp://user:password@host` is RabbitMQ. Requires `amqplib`.
 * - `memory:` is a {@link MemoryQueue}, for tests.
 *
 * @throws TelepathineError by rejection: `ERR_OPTION` for another URL, or if a package is missing, which the message
 * names; `ERR_QUEUE` if the queue cannot be opened
 */
export function openQueue(url: string | DatabasePool, options?: QueueOptions): Promise<Queue>
export async function openQueue(url: string | DatabasePool, options: QueueOptions = {}): Promise<Queue> {
  const settings = settingsOf(options)
  if (url !== 'memory:') return openStored(url, settings)
  return (await import('./memory-queue.js')).openMemory(settings)
}
