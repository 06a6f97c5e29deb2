/** Lists the dead letters of a service, in the order in which they were buried or in reverse. */
import type { StoredMsg } from '@nats-io/jetstream'
import { decodeDeadLetter } from '../dead-letter.js'
import type { DeadLetter, PageOptions } from '../engine.js'
import type { StreamClient } from './messages.js'

/** @param subject matches the dead letters of the service */
export async function readDeadLetters(
  messages: StreamClient,
  subject: string,
  limit: number,
  { isNewestFirst = false }: PageOptions = {},
): Promise<Omit<DeadLetter, 'service'>[]> {
  const next: NextMessage = (seq) => messages.next('dead', subject, seq)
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

type NextMessage = (seq: number) => Promise<StoredMsg | undefined>

async function* scanForward(next: NextMessage): AsyncGenerator<StoredMsg> {
  for (let message = await next(1); message !== undefined; message = await next(message.seq + 1)) yield message
}

/** The server searches only forwards. Halving the range costs about two requests for each message. */
async function* scanBackward(next: NextMessage, low: number, high: number): AsyncGenerator<StoredMsg> {
  const first = low > high ? undefined : await next(low)
  if (first === undefined || first.seq > high) return
  const middle = Math.floor((first.seq + high) / 2)
  yield* scanBackward(next, middle + 1, high)
  yield* scanBackward(next, first.seq + 1, middle)
  yield first
}
