import { Message } from '../../lib/gossip/wire/message.js'

/** The purpose of a message: `news` (broadcast), `repair` (anti-entropy) or `liveness` (heartbeat). */
export type TrafficClass = 'news' | 'repair' | 'liveness'

/** A message count and the total size of those messages. */
export interface Count {
  /** The number of datagrams and stream frames. */
  messages: number
  /** The total payload size in bytes, excluding IP, UDP and TCP headers. */
  bytes: number
}

/** The offset of the message kind in an encoded message. */
const kindOffset = 2

const classByMessageKind: Readonly<Record<number, TrafficClass>> = {
  [Message.heartbeat]: 'liveness',
  [Message.echo]: 'liveness',
  [Message.digest]: 'repair',
  [Message.delta]: 'repair',
  [Message.news]: 'news',
}

/**
 * Returns the traffic class of an encoded message. Any kind of message that isn't listed above is counted as `repair`.
 */
export function getTrafficClass(message: Uint8Array): TrafficClass {
  return classByMessageKind[message[kindOffset] ?? 0] ?? 'repair'
}

/** Returns a set of counters that are all zero. */
export function createTrafficCounters(): Record<TrafficClass, Count> {
  return { news: { messages: 0, bytes: 0 }, repair: { messages: 0, bytes: 0 }, liveness: { messages: 0, bytes: 0 } }
}

export function countMessage(counts: Readonly<Record<TrafficClass, Count>>, kind: TrafficClass, bytes: number): void {
  const counted = counts[kind]
  counted.messages++
  counted.bytes += bytes
}

/** Returns the difference between the `now` and `before` counters. */
export function trafficSince(
  now: Readonly<Record<TrafficClass, Count>>,
  before: Readonly<Record<TrafficClass, Count>>,
): Record<TrafficClass, Count> {
  const counts = createTrafficCounters()
  for (const kind of ['news', 'repair', 'liveness'] as const) {
    counts[kind].messages = now[kind].messages - before[kind].messages
    counts[kind].bytes = now[kind].bytes - before[kind].bytes
  }
  return counts
}

/** Sums the counters of all traffic classes. */
export function totalTraffic({ news, repair, liveness }: Readonly<Record<TrafficClass, Count>>): Count {
  return {
    messages: news.messages + repair.messages + liveness.messages,
    bytes: news.bytes + repair.bytes + liveness.bytes,
  }
}
