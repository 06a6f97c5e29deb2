/**
 * A peer with a large state that measures its event loop stalls. Its clock can be advanced, so that no case has to wait
 * in real time.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { systemClock, type Clock } from '../../lib/common/time/clock.js'
import { Telepathine } from '../../lib/index.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { StallMonitor } from '../lib/stall-monitor.js'

/** The kind of state that a peer holds. `rooms` means many small maps and presence lists, with one entry each. */
export type StateKind = 'keys' | 'map' | 'presence' | 'counters' | 'rooms'

/** Options for starting the peer. With `listens`, it registers a listener for every kind of change. */
export interface StartOptions {
  port: number
  seeds: string[]
  listens: boolean
  forgetAfterMS: number
  snapshot: string
}

/**
 * Number of writes per event loop iteration. It is kept low, because this time is the application's cost rather than
 * the library's.
 */
const writesPerIteration = 100

const stallMonitor = new StallMonitor()
let peer: Telepathine
let clockOffsetMs = 0

const clock: Clock = {
  ...systemClock,
  now: () => systemClock.now() + clockOffsetMs,
  wall: () => systemClock.wall() + clockOffsetMs,
}

async function write(first: number, end: number, one: (n: number) => unknown): Promise<void> {
  for (let n = first; n < end; n++) {
    if (one(n) === false) await new Promise((resolve) => peer.once('drain', resolve))
    if (n % writesPerIteration === 0) await nextTurn()
  }
}

function enterRoom(n: number): unknown {
  return n % 2 === 0 ? peer.presence(keyName(n)).track('user', { n }) : peer.map(keyName(n)).set('topic', payload(n))
}

const commands = {
  /** Starts a peer, and waits until it has joined. */
  async start({ port, seeds, listens, ...options }: StartOptions): Promise<void> {
    peer = new Telepathine(port, seeds, { ...options, clock, http: true, maxStateBytes: 1 << 30 })
    if (listens) {
      const hear = (): void => undefined
      peer.on('set', hear).on('delete', hear).on('key:expired', hear)
      peer.map('bench').on('change', hear)
      peer.presence('bench').on('join', hear).on('leave', hear)
    }
    peer.start()
    await peer.joined()
  },

  /** Writes numbered entries. Keys and map entries all expire at the same time. */
  fill(kind: StateKind, first: number, end: number, lifetimeMs: number): Promise<void> {
    const expiresAt = clock.wall() + lifetimeMs
    if (kind === 'presence') return write(first, end, (n) => peer.presence('bench').track(keyName(n), { n }))
    if (kind === 'counters') return write(first, end, (n) => peer.counter(keyName(n)).add(n + 1))
    if (kind === 'rooms') return write(first, end, enterRoom)
    const to = kind === 'map' ? peer.map('bench') : peer
    return write(first, end, (n) => to.set(keyName(n), payload(n), expiresAt))
  },

  remove(kind: StateKind, first: number, end: number): Promise<void> {
    const from = kind === 'map' ? peer.map('bench') : peer
    return write(first, end, (n) => void from.delete(keyName(n)))
  },

  /** Whether entry number `n` is readable on this peer. */
  has(kind: StateKind, owner: string, n: number): boolean {
    if (kind === 'presence') return peer.presence('bench').get(keyName(n)).length > 0
    if (kind === 'counters') return peer.counter(keyName(n)).value > 0
    if (kind === 'rooms') return peer.map(keyName(n)).has('topic')
    return kind === 'map' ? peer.map('bench').has(keyName(n)) : peer.getRemote(owner, keyName(n)) !== undefined
  },

  believe: (pattern: string) => void peer.believe(pattern),

  /** Stops the peer and starts it again. It keeps its keys. */
  async restart(): Promise<void> {
    await peer.stop()
    peer.start()
    await peer.joined()
  },

  skip: (ms: number) => void (clockOffsetMs += ms),
  live: () => peer.livePeers(),
  known: () => peer.allPeers(),
  idle: () => stallMonitor.waitUntilIdle(),
  longest: () => stallMonitor.longest(),
}

/** Commands for the parent process. */
export type StallsCommands = typeof commands

serve(commands)
