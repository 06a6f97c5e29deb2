import t, { type Test } from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { mixedReleases, loadRelease } from '../../../simulation/release.js'
import { Simulation } from '../../../simulation/simulation.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'

t.setTimeout(fileTimeoutMs)

/**
 * Peers on two releases join, stall and send events with `newcomers: false` over a lossy network. The simulator's
 * built-in checks detect events that are duplicated, reordered or lost.
 */
async function sayToPresentPeers(t: Test): Promise<void> {
  const released = await loadRelease(await releasedPackage())
  for (let seed = 1; seed <= 10; seed++) {
    const releaseOf = mixedReleases(seed, seed % 3 === 0 ? undefined : released)
    const sim = new Simulation({ peers: 6, seed, loss: 0.1, releaseOf })
    const dice = seededRandom(seed)
    /** The events that each peer has received, indexed by peer. */
    const heard: string[][] = []
    /** Each event that was sent, with the number of peers in the cluster at that time. */
    const said: { readonly event: string; readonly present: number }[] = []
    /** When each peer's stall ends. A stalled peer can't send events. */
    const stalledUntil = new Map<number, number>()
    const listen = (index: number): void => {
      const events: string[] = (heard[index] = [])
      sim.peers[index]?.hear('**', function () {
        events.push(this.event)
      })
    }
    for (const index of sim.peers.keys()) listen(index)
    await sim.run(5_000)
    for (let round = 0; round < 12; round++) {
      const canSpeak = (index: number): boolean => (stalledUntil.get(index) ?? 0) <= sim.now()
      const speakers = [...sim.peers.keys()].filter(canSpeak)
      const speaker = speakers[dice.below(speakers.length)]
      if (speaker === undefined) continue
      const event = `${speaker}:${round}`
      const stalled = dice.below(sim.peers.length)
      if (stalled !== speaker) {
        const ms = 1_000 + dice.below(5_000)
        sim.pause(stalled, ms)
        stalledUntil.set(stalled, sim.now() + ms)
      }
      sim.peers[speaker]?.say(event, round, { newcomers: false })
      said.push({ event, present: sim.peers.length })
      await sim.run(dice.below(3_000))
      if (round % 3 === 0) {
        sim.add()
        listen(sim.peers.length - 1)
        await sim.run(8_000)
      }
    }
    await sim.run(15_000)
    t.strictSame(sim.violations, [], `seed ${seed}`)
    for (const [index, events] of heard.entries()) {
      const expected = said.filter(({ event, present }) => index < present && !event.startsWith(`${index}:`))
      const missing = expected.filter(({ event }) => !events.includes(event))
      const surplus = events.filter((event) => !expected.some((said) => said.event === event))
      t.strictSame(missing, [], `seed ${seed}: peer ${index} was there`)
      t.strictSame(surplus, [], `seed ${seed}: peer ${index} was not there`)
    }
  }
}

t.test(
  `events with newcomers: false reach all existing members alongside peers on ${previousRelease.version}`,
  sayToPresentPeers,
)
