/** A peer with much state, which measures the turns of its event loop. Its clock can jump, so no case has to wait. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { systemClock, type Clock } from '../../lib/common/time/clock.js'
import { Telepathine } from '../../lib/index.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { Turns } from '../lib/turns.js'

/** What a peer holds. Rooms are maps and presence lists in turns, with one entry each. */
export type Holding = 'keys' | 'map' | 'presence' | 'counters' | 'rooms'

/** Settings of a peer. */
export interface Setup {
  port: number
  seeds: string[]
  listens: boolean
  forgetAfterMS: number
  snapshot: string
}

/** Writes of the program in one turn. They are its own cost, so they are few. */
const writesPerTurn = 100

const turns = new Turns()
let peer: Telepathine
let skippedMs = 0

const clock: Clock = {
  ...systemClock,
  now: () => systemClock.now() + skippedMs,
  wall: () => systemClock.wall() + skippedMs,
}

async function write(first: number, end: number, one: (n: number) => unknown): Promise<void> {
  for (let n = first; n < end; n++) {
    if (one(n) === false) await new Promise((resolve) => peer.once('drain', resolve))
    if (n % writesPerTurn === 0) await nextTurn()
  }
}

function enterRoom(n: number): unknown {
  return n % 2 === 0 ? peer.presence(keyName(n)).track('user', { n }) : peer.map(keyName(n)).set('topic', payload(n))
}

const commands = {
  /** Starts a peer, and waits until it has joined. */
  async start({ port, seeds, listens, ...options }: Setup): Promise<void> {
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

  /** Writes numbered entries. Those of keys and maps expire together. */
  fill(holding: Holding, first: number, end: number, lifetimeMs: number): Promise<void> {
    const expiresAt = clock.wall() + lifetimeMs
    if (holding === 'presence') return write(first, end, (n) => peer.presence('bench').track(keyName(n), { n }))
    if (holding === 'counters') return write(first, end, (n) => peer.counter(keyName(n)).add(n + 1))
    if (holding === 'rooms') return write(first, end, enterRoom)
    const to = holding === 'map' ? peer.map('bench') : peer
    return write(first, end, (n) => to.set(keyName(n), payload(n), expiresAt))
  },

  remove(holding: Holding, first: number, end: number): Promise<void> {
    const from = holding === 'map' ? peer.map('bench') : peer
    return write(first, end, (n) => void from.delete(keyName(n)))
  },

  /** Whether an entry can be read. */
  has(holding: Holding, owner: string, n: number): boolean {
    if (holding === 'presence') return peer.presence('bench').get(keyName(n)).length > 0
    if (holding === 'counters') return peer.counter(keyName(n)).value > 0
    if (holding === 'rooms') return peer.map(keyName(n)).has('topic')
    return holding === 'map' ? peer.map('bench').has(keyName(n)) : peer.getRemote(owner, keyName(n)) !== undefined
  },

  believe: (pattern: string) => void peer.believe(pattern),

  /** Stops the peer and starts it again. It keeps its keys. */
  async restart(): Promise<void> {
    await peer.stop()
    peer.start()
    await peer.joined()
  },

  skip: (ms: number) => void (skippedMs += ms),
  live: () => peer.livePeers(),
  known: () => peer.allPeers(),
  idle: () => turns.idle(),
  longest: () => turns.longest(),
}

/** Commands for the parent process. */
export type StallsCommands = typeof commands

serve(commands)
