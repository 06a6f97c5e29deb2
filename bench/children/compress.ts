/** A peer that holds a shared map, or a peer that joins it and times its initial sync. */
import { deepStrictEqual, strictEqual } from 'node:assert'
import { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { loadEntries } from '../lib/entries.js'
import { serve } from '../lib/serve.js'
import { cpuMs, stopwatch } from '../lib/time.js'

let peer: Telepathine

/** Creates a peer. If `compress` is false, the option is omitted, so that the peer uses its default. */
function createPeer(address: string, seeds: string[], compress: boolean): Telepathine {
  // There is no key, because the baseline is an unencrypted TCP stream.
  return new Telepathine(0, seeds, { address, cluster: 'bench', insecure: true, ...(compress && { compress }) })
}

const commands = {
  /** Starts a peer with the entries in `file`, and returns its name. */
  async hold(address: string, file: string, compress: boolean): Promise<string> {
    peer = createPeer(address, [], compress)
    await peer.start().joined()
    const map = peer.map('bench')
    for (const [key, value] of loadEntries(file)) {
      if (!map.set(key, value)) await new Promise<void>((resolve) => peer.once('drain', resolve))
    }
    return peer.name
  },

  /** Measures the time from `start()` until `joined()` resolves, and counts the entries at that moment. */
  async join(address: string, seed: string, compress: boolean) {
    peer = createPeer(address, [seed], compress)
    const elapsed = stopwatch()
    await peer.start().joined()
    const { datagramBytesIn, frameBytesIn } = getPeerPort(peer).counters.traffic
    return { ...elapsed(), size: peer.map('bench').size, received: datagramBytesIn + frameBytesIn }
  },

  /** Throws unless `size` is the number of entries in `file`, and the map has all their values. */
  verify(file: string, size: number): void {
    const entries = loadEntries(file)
    strictEqual(size, entries.length, `the map must have ${entries.length} entries after joined(), got ${size}`)
    for (const [key, value] of entries) deepStrictEqual(peer.map('bench').get(key), value)
  },

  cpuMs,
}

/** Commands for the parent process. */
export type CompressCommands = typeof commands

serve(commands)
