import t from 'tap'
import { defaultConfig } from '../../../lib/gossip/config.js'
import type { Telepathine } from '../../../lib/index.js'
import { present, loadRelease } from '../../../simulation/release.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { firstRelease, releasedPackage, releases } from '../../fixtures/release.js'
import { Arrivals, formed, range, runUntil, throttle } from '../fixtures/narrow.js'

t.setTimeout(fileTimeoutMs)

const text = 'x'.repeat(1_000)
const size = 4
const lastWithoutPulls = releases.find(({ version }) => version === '1.6.0')!

/** Tracks which events from one incarnation of a sender a peer has received or reported as missed. */
class Account {
  #from = Infinity
  #last = 0
  #missed = 0
  /** Number of events after `from` that were neither received nor reported as missed. */
  silent = 0

  /** From now on, the peer must receive or report as missed every event after serial number `from`. */
  begin(from: number): void {
    this.#from = from
  }

  missed(count: number): void {
    this.#missed += count
  }

  heard(serial: number): void {
    this.silent += Math.max(0, serial - 1 - Math.max(this.#last, this.#from) - this.#missed)
    this.#last = serial
    this.#missed = 0
  }

  get last(): number {
    return this.#last
  }
}

t.test('a rolling upgrade from 1.6.0 under overload loses no state and reports every missed event', async (t) => {
  const released = await loadRelease(await releasedPackage(lastWithoutPulls.commit))
  const upgraded = new Set<number>()
  const sim = await formed(t, { peers: size, releaseOf: (index) => (upgraded.has(index) ? present : released) })
  throttle(sim, range(size), 100_000)
  const said = range(size).map(() => 0)
  /** The event trackers for the current incarnations, indexed by receiver and then by sender. */
  const accounts = range(size).map(() => range(size).map(() => new Account()))
  const all: Account[] = accounts.flat()
  for (const account of all) account.begin(0)
  let isOverloaded = true
  const run = (peer: Telepathine, index: number): void => {
    const incarnation = Number(upgraded.has(index))
    const indexOf = (name: string): number => sim.peers.findIndex((each) => each.name === name)
    peer.hear('e', ([sender, of, serial]: [number, number, number]) => {
      if (of === Number(upgraded.has(sender))) accounts[index]![sender]!.heard(serial)
    })
    peer.on('events:missed', (name, count) => accounts[index]![indexOf(name)]!.missed(count))
    peer.every(50, () => {
      if (!isOverloaded) return
      const serial = ++said[index]!
      peer.say('e', [index, incarnation, serial, text], 8_000)
      peer.set(`k${serial % 16}`, [serial, text])
      peer.map('m').set(`${index} ${serial % 16}`, [serial, text])
    })
  }
  sim.peers.forEach(run)
  for (const index of range(size)) {
    await sim.run(6_000)
    await sim.peers[index]!.stop()
    upgraded.add(index)
    said[index] = 0
    for (const other of range(size))
      all.push((accounts[index]![other] = new Account()), (accounts[other]![index] = new Account()))
    run(sim.restart(index), index)
    await sim.run(3_000)
    // Check only upgraded peers, and only from now on. Events can be lost without a report when two peers first meet,
    // and for as long as a peer on an earlier release lags.
    for (const other of upgraded) {
      accounts[index]![other]!.begin(said[other]!)
      accounts[other]![index]!.begin(said[index])
    }
  }
  await sim.run(15_000)
  isOverloaded = false
  await sim.run(20_000)
  for (const [index, peer] of sim.peers.entries()) peer.say('e', [index, 1, ++said[index]!])
  await sim.run(5_000)
  t.strictSame(sim.differences(), [])
  const entries = sim.peers.map((peer) =>
    Object.fromEntries(Array.from(peer.map('m'), ([key, value]) => [key, (value as number[])[0]])),
  )
  t.equal(Object.keys(entries[0]!).length, 16 * size)
  for (const each of entries) t.strictSame(each, entries[0])
  t.strictSame(
    all.map(({ silent }) => silent),
    all.map(() => 0),
  )
  for (const [index, row] of accounts.entries())
    t.strictSame(row.map(({ last }) => last).toSpliced(index, 1), said.toSpliced(index, 1))
})

for (const { version, commit } of [firstRelease, lastWithoutPulls]) {
  t.test(`repairs are pushed while a peer on ${version} may still be running, and pulled afterwards`, async (t) => {
    const released = await loadRelease(await releasedPackage(commit))
    const sim = await formed(t, { peers: 3, releaseOf: (index) => (index === 2 ? released : present) })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    const arrivals = new Arrivals(t)
    const pullsOfRepair = async (prefix: string): Promise<number> => {
      sim.partition([1])
      await sim.run(5_000)
      for (const i of range(100)) writer.set(`${prefix}${i}`, text)
      await sim.run(2_000)
      arrivals.clear()
      sim.heal()
      await runUntil(sim, () => reader.getRemote(writer.name, `${prefix}99`) !== undefined)
      return arrivals.bytes({ peer: reader.name, kind: 'pull' })
    }
    t.equal(await pullsOfRepair('a'), 0)
    sim.crash(2)
    t.equal(await pullsOfRepair('b'), 0, 'a dead peer may only be cut off')
    await sim.run(defaultConfig.forgetAfterMs + 60_000)
    t.ok((await pullsOfRepair('c')) > 0, 'it is forgotten')
    const earlier = sim.restart(2)
    await sim.run(5_000)
    t.equal(await pullsOfRepair('d'), 0)
    await earlier.stop()
    t.ok((await pullsOfRepair('e')) > 0, 'it has left')
  })
}

t.test('a slow reader loses no more events in a mixed cluster than in an all-1.6.0 cluster', async (t) => {
  const released = await loadRelease(await releasedPackage(lastWithoutPulls.commit))
  const lostEvents = async (isEarlier: (index: number) => boolean, seed: number): Promise<number> => {
    const releaseOf = (index: number) => (isEarlier(index) ? released : present)
    const sim = await formed(t, { peers: 3, seed, latencyMs: [5, 10], releaseOf })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    throttle(sim, [1], 200_000)
    let [lost, isHeld, isWriting] = [0, false, true]
    reader.hear('e', () => lost--)
    writer.on('drain', () => (isHeld = false))
    writer.every(100, () => {
      if (!isWriting) return
      for (let i = 0; i < 8 && !isHeld; i++, lost++) isHeld = !writer.say('e', text.repeat(5))
    })
    await sim.run(500)
    sim.partition([2])
    await sim.run(6_000)
    sim.heal()
    await sim.run(8_000)
    isWriting = false
    await writer.stop()
    await sim.run(25_000)
    return lost
  }
  let [before, mixed] = [0, 0]
  for (const seed of range(5)) {
    before += await lostEvents(() => true, seed)
    mixed += await lostEvents((index) => index === 2, seed)
  }
  t.ok(mixed <= before, `${mixed} events against ${before}`)
})

const endings = [
  { name: 'an uninvolved peer leaves', last: 3, isReplaced: false, scale: 1 },
  { name: 'an uninvolved peer is replaced at the same address', last: 3, isReplaced: true, scale: 1 },
  // The reader considers the writer dead until it forgets it, whereas the other peers know that the writer has left.
  { name: 'the writer leaves', last: 0, isReplaced: false, scale: 1 },
  { name: 'the writer of large values leaves', last: 0, isReplaced: false, scale: 6 },
]
for (const { name, last, isReplaced, scale } of endings) {
  t.test(`an overloaded reader catches up after the last 1.6.0 peer exits: ${name}`, async (t) => {
    const released = await loadRelease(await releasedPackage(lastWithoutPulls.commit))
    const value = 'x'.repeat(2_500 * scale)
    const overload = async (isUpgraded: boolean, seed: number) => {
      let hasEnded = false
      const releaseOf = (index: number) => (isUpgraded && (index !== last || hasEnded) ? present : released)
      const sim = await formed(t, { peers: Math.max(3, last + 1), seed, latencyMs: [1, 3], releaseOf })
      const [writer, , reader] = sim.peers as [Telepathine, Telepathine, Telepathine]
      throttle(sim, [2], 20_000 * scale)
      const count = last === 0 ? 50 : 125
      let [said, heard, missed] = [0, 0, 0]
      reader.hear('e', () => heard++)
      reader.on('events:missed', (_, events) => (missed += events))
      writer.every(200, () => {
        if (said === count) return
        const key = `k${last === 0 ? said : said % 10}`
        writer.set(key, [said, value])
        writer.map('m').set(key, [said, value])
        writer.say('e', [said++, value])
      })
      await sim.run(10_000)
      // The slow reader cannot acknowledge the shutdown in time, so `stop()` may reject.
      sim.peers[last]!.stop(isReplaced ? { timeoutMS: 1_000 } : {}).catch(() => {})
      await sim.run(1_500)
      hasEnded = true
      if (isReplaced) sim.restart(last)
      await runUntil(sim, () => heard + missed === count, 120_000)
      return { sim, heard }
    }
    let [before, mixed] = [0, 0]
    for (const seed of range(4)) {
      before += (await overload(false, seed)).heard
      mixed += (await overload(true, seed)).heard
    }
    // The 15% margin allows for random variation in the duplicate messages that fill the link. If pulls were queued
    // behind those duplicates, only about half as many events would arrive.
    t.ok(mixed >= 0.85 * before, `the slow reader receives ${mixed} events, compared with ${before}`)

    const { sim } = await overload(true, 0)
    const [, source, reader] = sim.peers as [Telepathine, Telepathine, Telepathine]
    await sim.run(120_000 + (last === 0 ? defaultConfig.forgetAfterMs : 0))
    const arrivals = new Arrivals(t)
    sim.partition([2])
    await sim.run(5_000)
    for (const i of range(100)) source.set(`later${i}`, text)
    await sim.run(1_000)
    sim.heal()
    await runUntil(sim, () => reader.getRemote(source.name, 'later99') === text, 30_000)
    t.ok(arrivals.bytes({ self: reader.name, kind: 'part' }) > 90_000, 'once it has caught up, it pulls')
  })
}

t.test('joining a cluster with one 1.6.0 peer is as fast as joining an all-1.6.0 cluster', async (t) => {
  const released = await loadRelease(await releasedPackage(lastWithoutPulls.commit))
  const joinMs = async (isEarlier: (index: number) => boolean): Promise<number> => {
    const sim = await formed(t, { peers: 4, releaseOf: (index) => (isEarlier(index) ? released : present) })
    for (const i of range(1_000)) sim.peers[i % 4]!.set(`k${i}`, text + text)
    await sim.run(2_000)
    const newcomer = sim.add()
    throttle(sim, [4], 100_000)
    return runUntil(sim, () => newcomer.isComplete)
  }
  const [before, mixed] = [await joinMs(() => true), await joinMs((index) => index === 3)]
  t.ok(mixed < 1.05 * before, `${mixed} ms against ${before} ms`)
})

t.test('a reader stops sending pull requests once a 1.6.0 peer has joined', async (t) => {
  const released = await loadRelease(await releasedPackage(lastWithoutPulls.commit))
  const sim = await formed(t, { peers: 1, releaseOf: (index) => (index === 2 ? released : present) })
  const writer = sim.peers[0]!
  for (const i of range(1_000)) writer.set(`k${i}`, text)
  const arrivals = new Arrivals(t)
  const reader = sim.add()
  throttle(sim, [1], 100_000)
  await sim.run(2_000)
  t.ok(arrivals.bytes({ self: reader.name, kind: 'part' }) > 100_000)
  sim.add()
  await sim.run(2_000)
  arrivals.clear()
  await runUntil(sim, () => reader.getRemote(writer.name, 'k999') !== undefined)
  t.equal(arrivals.bytes({ self: reader.name, kind: 'part' }), 0)
})
