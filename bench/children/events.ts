/** A peer that publishes or receives many events, or a single large value or event. */
import { createHash, randomBytes } from 'node:crypto'
import { loadPeer, type BenchPeer, type PeerKind } from '../lib/peers.js'
import { payloadNumber, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'

let peer: BenchPeer
let received: ReceiveStats = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
let arrived = { hash: '', time: 0 }
const hash = (text: string): string => createHash('sha256').update(text).digest('hex')

const commands = {
  /** Starts the peer, and listens for `tick` events and for the `large` event and key. */
  async start(kind: PeerKind, port: number, seeds: string[]): Promise<void> {
    const Peer = await loadPeer(kind)
    peer = new Peer(port, seeds, {})
    peer.hear('tick', (data: unknown) => {
      const n = payloadNumber(data as string)
      if (n !== received.count) received.outOfOrder += 1
      received.count += 1
      received.last = now()
    })
    peer.hear('large', (data: unknown) => {
      arrived = { time: now(), hash: hash(data as string) }
    })
    peer.on('set:large', (_peer: string, value: unknown) => {
      arrived = { time: now(), hash: hash(value as string) }
    })
    await new Promise((resolve) => {
      peer.once('start', resolve)
      peer.start()
    })
  },

  live: () => peer.livePeers().length,

  clear(): void {
    received = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
    arrived = { hash: '', time: 0 }
  },

  /**
   * Publishes numbered 100-byte events as fast as possible. Returns the start time and the number of waits for `drain`.
   */
  async say(count: number, name = 'tick'): Promise<{ startedAt: number; waits: number }> {
    const startedAt = now()
    let waits = 0
    for (let n = 0; n < count; n++) {
      if (peer.say(name, payload(n)) !== false) continue
      waits += 1
      await new Promise((resolve) => peer.once('drain', resolve))
    }
    return { startedAt, waits }
  },

  /**
   * Publishes events in buffered mode, so that they are all sent with the next gossip exchange. Otherwise, the original
   * library (telepathine 0.3.3) would start an exchange for each event.
   */
  sayBuffered(count: number): { startedAt: number } {
    const startedAt = now()
    for (let n = 0; n < count; n++) peer.say('tick', payload(n), 20_000, true)
    return { startedAt }
  },

  received: (): ReceiveStats => ({ ...received, cpuMs: cpuMs() }),

  /** Sends a random string of the given size. Returns its hash and the time just before sending. */
  large(how: 'set' | 'say', bytes: number): { hash: string; startedAt: number } {
    const text = randomBytes(bytes / 2).toString('hex')
    const sent = { hash: hash(text), startedAt: now() }
    if (how === 'set') peer.set('large', text)
    else peer.say('large', text)
    return sent
  },

  arrived: () => arrived,

  /** Tries to send a value or event of the given size, and returns the error code or `accepted`. */
  refusal(how: 'set' | 'say', bytes: number): string {
    try {
      if (how === 'set') peer.set('huge', 'x'.repeat(bytes))
      else peer.say('huge', 'x'.repeat(bytes))
      return 'accepted'
    } catch (error) {
      return String((error as { code?: unknown }).code)
    }
  },
}

/**
 * Statistics about the events that a subscriber has received. An event is counted as out of order if its sequence
 * number isn't the next expected one, which also happens after a lost event. `cpuMs` is the CPU time that the process
 * has used so far.
 */
export interface ReceiveStats {
  count: number
  outOfOrder: number
  last: number
  cpuMs: number
}

/** Commands for the parent process. */
export type EventsCommands = typeof commands

serve(commands)
