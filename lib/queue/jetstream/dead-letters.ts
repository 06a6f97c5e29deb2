/** Lists the dead letters for a job name, either oldest or newest first. */
import type { StoredMsg } from '@nats-io/jetstream'
import { decodeDeadLetter } from '../dead-letter.js'
import type { DeadLetter, PageOptions } from '../engine.js'
import type { StreamClient } from './messages.js'

/**
 * Reads up to `limit` dead letters from the dead letter stream.
 *
 * @param subject a NATS subject filter that matches the dead letters for one job name
 */
export async function readDeadLetters(
  messages: StreamClient,
  subject: string,
  limit: number,
  { isNewestFirst = false }: PageOptions = {},
): Promise<Omit<DeadLetter, 'service'>[]> {
  const next: ReadNextMessage = (seq) => messages.next('dead', subject, seq)
  const letters: Omit<DeadLetter, 'service'>[] = []
  const found = isNewestFirst ? scanBackward(next, 1, await messages.lastSequence('dead')) : scanForward(next)
  for await (const message of found) {
    const letter = decodeDeadLetter(message.data)
    const token = message.subject.split('.').at(-1) as string
    if (letter !== undefined) letters.push({ token, bytes: letter.job, outcome: letter.outcome })
    if (letters.length === limit) break
  }
  return letters
}

type ReadNextMessage = (seq: number) => Promise<StoredMsg | undefined>

async function* scanForward(next: ReadNextMessage): AsyncGenerator<StoredMsg> {
  for (let message = await next(1); message !== undefined; message = await next(message.seq + 1)) yield message
}

/**
 * Yields messages in reverse order. The server can only search forward, so this bisects the range, which costs about
 * two requests per message.
 */
async function* scanBackward(next: ReadNextMessage, low: number, high: number): AsyncGenerator<StoredMsg> {
  const first = low > high ? undefined : await next(low)
  if (first === undefined || first.seq > high) return
  const middle = Math.floor((first.seq + high) / 2)
  yield* scanBackward(next, middle + 1, high)
  yield* scanBackward(next, first.seq + 1, middle)
  yield first
}
