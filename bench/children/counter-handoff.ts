/** A peer with many counters, which times its own join and shutdown. */
import { Telepathine } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { serve } from '../lib/serve.js'
import { now, sleep, stopwatch, type Elapsed } from '../lib/time.js'

let peer: Telepathine
let traffic: NodeJS.Timeout | undefined
let added = 0

function add(i: number): void {
  peer.counter(`views:${i}`).add()
  added++
}

const commands = {
  /** Measures the time from `start()` until `joined()` resolves. */
  async join(seeds: string[], counterHandoff: boolean) {
    peer = new Telepathine(0, seeds, { counterHandoff })
    const elapsed = stopwatch()
    await peer.start().joined()
    const taken = elapsed()
    if (!peer.isComplete) throw new Error('joined() resolved before the initial sync had finished')
    const { datagramBytesIn, frameBytesIn, datagramBytesOut, frameBytesOut } = getPeerPort(peer).counters.traffic
    return {
      name: peer.name,
      ...taken,
      received: datagramBytesIn + frameBytesIn,
      sent: datagramBytesOut + frameBytesOut,
    }
  },

  /** Adds 1 to each of the first `count` counters. */
  async addToEach(count: number): Promise<void> {
    for (let i = 0; i < count; i++) {
      add(i)
      if (i % 100 === 0) await sleep(1)
    }
  },

  /**
   * Keeps adding to random counters at a fixed rate. Additions that were missed during a stall are made up for, so that
   * a slower peer doesn't get less traffic.
   */
  startTraffic(count: number, perSecond: number): void {
    const started = now()
    let done = 0
    traffic = setInterval(() => {
      for (const due = ((now() - started) * perSecond) / 1_000; done < due; done++) {
        add(Math.floor(Math.random() * count))
      }
    }, 10)
  },

  /** Stops the traffic, and returns the total amount that this process has added. */
  stopTraffic(): number {
    clearInterval(traffic)
    return added
  },

  async stop(): Promise<Elapsed & { added: number }> {
    clearInterval(traffic)
    const elapsed = stopwatch()
    await peer.stop()
    return { ...elapsed(), added }
  },

  shares: (): number => (getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry).countEntries().counter,

  /** Returns the sum of all counters. */
  total: (): number => peer.counterNames().reduce((sum, name) => sum + peer.counter(name).value, 0),
}

/** Commands for the parent process. */
export type CounterHandoffCommands = typeof commands

serve(commands)
