/** What distinguishes queues besides their contents; see `lib/work/queues/queue-identity.ts`. */
import { readFile, stat } from 'node:fs/promises'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { unescape } from 'node:querystring'
import type { EngineSettings } from './engine.js'

/** Differs between copies of a folder, such as those of a container image. Containers that share one agree on it. */
export async function directoryIdentity(path: string): Promise<string> {
  const machine = await readFile('/proc/sys/kernel/random/boot_id', 'utf8').catch(hostname)
  const file = await stat(join(path, 'data.mdb'), { bigint: true }).catch(() => undefined)
  return `file ${machine} ${file?.ino}`
}

/** RabbitMQ cannot store an identity. The host is left out, as one broker has many addresses. */
export function brokerIdentity(url: string, { name }: EngineSettings): string {
  const virtualHost = unescape(new URL(url).pathname.slice(1)) || '/'
  return `amqp ${name} ${virtualHost}`
}
