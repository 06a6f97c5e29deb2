/** Runs several peers in one process, to measure joining, key propagation and failure detection. */
import { loadPeer, type BenchPeer, type PeerKind } from '../lib/peers.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now, sendThenSleep } from '../lib/time.js'

/**
 * A `peer:stop` or `peer:start` event about `peer`. `at` is the index, within this process, of the peer that emitted
 * it.
 */
export interface MembershipChange {
  at: number
  peer: string
  time: number
}

interface Member {
  peer: BenchPeer
  name: string
  live: number
}

const members: Member[] = []
const stops: MembershipChange[] = []
const starts: MembershipChange[] = []
/** The value being propagated, how many peers in this process have received it, and when the last one did. */
let received = { value: '', count: 0, last: 0 }
/** When any peer in this process last emitted `peer:start` or `peer:stop`. */
let lastChange = 0

const commands = {
  /** Loads the peer class, so that the time measured by `start` doesn't include loading. */
  async load(kind: PeerKind): Promise<void> {
    PeerClass = await loadPeer(kind)
  },

  /** Starts a peer on each port, all with the same seeds, and returns the start time. */
  start(ports: number[], seeds: string[], options: Record<string, unknown> = {}): number {
    const startedAt = now()
    for (const port of ports) {
      const name = `127.0.0.1:${port}`
      const peer = new PeerClass(
        port,
        seeds.filter((seed) => seed !== name),
        options,
      )
      members.push(trackEvents({ peer, name, live: 0 }))
      peer.start()
    }
    return startedAt
  },

  /**
   * Returns the lowest count of live peers among the peers in this process, and the time of the last membership change.
   */
  known(): { fewest: number; lastChange: number } {
    return { fewest: Math.min(...members.map(({ peer }) => peer.livePeers().length)), lastChange }
  },

  set(index: number, key: string, value: string, quietMs: number = 0): Promise<number> {
    received = { value, count: 0, last: 0 }
    return sendThenSleep(() => void members[index]?.peer.set(key, value), quietMs)
  },

  /** Resets `received` to track the given value. */
  listenFor(value: string): void {
    received = { value, count: 0, last: 0 }
  },

  received: () => ({ count: received.count, last: received.last }),

  /** Returns the `peer:stop` and `peer:start` events since the last call. */
  changes(): { stops: MembershipChange[]; starts: MembershipChange[] } {
    return { stops: stops.splice(0), starts: starts.splice(0) }
  },

  /** Returns how many of these entries the first peer in this process has. */
  knows(keys: { peer: string; key: string; value: string }[]): number {
    const { peer, name } = members[0] as Member
    return keys.filter(
      (entry) => entry.value === (entry.peer === name ? peer.get(entry.key) : peer.getRemote(entry.peer, entry.key)),
    ).length
  },

  /** Makes the first peer in this process set a 100-byte value and publish an event every `everyMs`. */
  busy(everyMs: number): void {
    let count = 0
    setInterval(() => {
      const { peer } = members[0] as Member
      peer.set(`busy:${count % 100}`, `${count}`.padEnd(100, '.'))
      peer.say('busy', count++)
    }, everyMs)
  },

  /** Returns the CPU time of this process so far. */
  usage: () => ({ cpuMs: cpuMs(), time: now() }),
}

/** Commands for the parent process. */
export type PeersCommands = typeof commands

let PeerClass: Awaited<ReturnType<typeof loadPeer>>

function trackEvents(member: Member): Member {
  const { peer } = member
  const at = members.length
  peer.on('peer:start', (name: string) => {
    lastChange = now()
    starts.push({ at, peer: name, time: lastChange })
  })
  peer.on('peer:stop', (name: string) => {
    lastChange = now()
    stops.push({ at, peer: name, time: lastChange })
  })
  peer.on('set', (_owner: string, _key: string, value: unknown) => {
    if (value !== received.value) return
    received.count += 1
    received.last = now()
  })
  return member
}

serve(commands)
