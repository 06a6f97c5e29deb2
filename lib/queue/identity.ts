/** Identifies a queue by where it is stored rather than by its contents; see `lib/work/queues/queue-identity.ts`. */
import { readFile, stat } from 'node:fs/promises'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { unescape } from 'node:querystring'
import type { EngineSettings } from './engine.js'

/**
 * Returns a string that identifies a queue directory. Copies of a directory, such as those made from a container image,
 * get different strings, whereas containers that share one directory get the same string.
 */
export async function directoryIdentity(path: string): Promise<string> {
  const machine = await readFile('/proc/sys/kernel/random/boot_id', 'utf8').catch(hostname)
  const file = await stat(join(path, 'data.mdb'), { bigint: true }).catch(() => undefined)
  return `file ${machine} ${file?.ino}`
}

/**
 * Returns a string that identifies a RabbitMQ queue. It is derived from the URL, because RabbitMQ can't store an ID.
 * The host is left out, because one broker can have many addresses.
 */
export function brokerIdentity(url: string, { name }: EngineSettings): string {
  const virtualHost = unescape(new URL(url).pathname.slice(1)) || '/'
  return `amqp ${name} ${virtualHost}`
}
