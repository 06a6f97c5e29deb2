/** One of the two peers in the workloads of `cpu.ts`. It loads a built package and only uses its public API. */
import type * as Root from '../../lib/index.js'
import type * as Work from '../../lib/work/index.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { cpuMs } from '../lib/time.js'

/** The kind of write that the sender makes. */
export type WriteKind = 'event' | 'key' | 'entry'

const burstSize = 500
const distinctKeyCount = 2_000
const callConcurrency = 64
/** Precomputed values to write. Their count is prime, so that a key never gets the same value twice in a row. */
const payloads = Array.from({ length: 997 }, (_, n) => Buffer.from(payload(n)).toString())
const payloadFor = (n: number): string => payloads[n % payloads.length] as string

let library: typeof Root & typeof Work
let peer: Root.Telepathine
let work: Work.Dispatcher
let written = 0

function createWriter(write: WriteKind): (n: number) => unknown {
  if (write === 'event') return (n) => peer.say('tick', payloadFor(n))
  if (write === 'key') return (n) => peer.set(keyName(n % distinctKeyCount), payloadFor(n))
  const [map, marks] = [peer.map('bench'), peer.map('marks')]
  return (n) => {
    map.set(keyName(n % distinctKeyCount), payloadFor(n))
    if ((n + 1) % burstSize === 0) marks.set('last', n)
  }
}

const commands = {
  async load(entries: string[]): Promise<void> {
    library = Object.assign({}, ...(await Promise.all(entries.map((entry) => import(entry))))) as typeof library
  },

  async start(seeds: string[]): Promise<string> {
    peer = await new library.Telepathine(0, seeds, { maxStateBytes: 1 << 30 }).start().joined()
    return peer.name
  },

  /** Acknowledges each burst of writes. Map entries have no listener, so a second map marks the end of each burst. */
  receive(write: WriteKind): void {
    let count = 0
    const confirm = (): void => void peer.say('arrived', null)
    const countOne = (): void => void (++count % burstSize === 0 && confirm())
    if (write === 'event') peer.hear('tick', countOne)
    else if (write === 'key') peer.know('key:*', countOne)
    else {
      const map = peer.map('bench')
      peer.map('marks').on('change', (_key, last) => {
        const n = Number(last)
        if (map.get(keyName(n % distinctKeyCount)) !== payloadFor(n)) throw new Error(`entry ${n} has not arrived`)
        confirm()
      })
    }
  },

  /**
   * Sends writes in bursts, waiting for each burst to arrive. Otherwise, a later write could replace an earlier one
   * before it is sent.
   */
  async send(write: WriteKind, count: number): Promise<void> {
    const writeOne = createWriter(write)
    for (const end = written + count; written < end;) {
      const arrived = new Promise((resolve) => peer.hearOnce('arrived', resolve))
      for (let i = 0; i < burstSize; i++) writeOne(written++)
      await arrived
    }
  },

  async fill(count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      if (!peer.set(keyName(n), payloadFor(n))) await new Promise((resolve) => peer.once('drain', resolve))
    }
  },

  /** Throws unless the last key written by `fill` has arrived. Keys arrive in order. */
  has(owner: string, count: number): void {
    if (peer.getRemote(owner, keyName(count - 1)) !== payloadFor(count - 1))
      throw new Error('the last key has not arrived')
  },

  /** Lists a peer's keys `times` times, and throws unless there are `count` of them. */
  list(owner: string, count: number, times: number): void {
    for (let i = 0; i < times; i++) {
      const { length } = peer.getRemoteKeys(owner)
      if (length !== count) throw new Error(`${owner} must have ${count} keys, got ${length}`)
    }
  },

  serveEcho(): void {
    new library.Dispatcher(peer).serve('echo', (value) => value, { concurrency: 256 })
  },

  async findEcho(): Promise<void> {
    work = new library.Dispatcher(peer)
    await work.waitFor('echo')
  },

  async callEcho(count: number): Promise<void> {
    let next = 0
    const runCalls = async (): Promise<void> => {
      while (next < count) {
        const input = payloadFor(next++)
        if ((await work.request('echo', input)) !== input) throw new Error('echo must return its input')
      }
    }
    await Promise.all(Array.from({ length: callConcurrency }, runCalls))
  },

  cpuMs,
}

/** Commands for the parent process. */
export type CpuCommands = typeof commands

serve(commands)
