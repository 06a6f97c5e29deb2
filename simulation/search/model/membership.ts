import type { Fact, View } from '../facts.js'
import type { Check } from './rules.js'
import type { Part, Process, Truth } from './truth.js'

/** Longest times until all know of a crash, and of silence. */
const crashMs = 200
const silenceMs = 5_000
/** Silence if most peers fall silent. Too few remain to confirm a suspicion, and a peer may be the one cut off. */
const unconfirmedMs = 10_000

/** Who is alive, and how soon the others know. */
export class Membership implements Part {
  readonly #truth: Truth
  readonly #check: Check

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    if (fact.is === 'stopped') {
      const { live } = fact.view
      this.#check(
        'members',
        live.length === 0,
        () => `${process.label} has stopped, and lists ${live.join(', ')} as alive`,
      )
    }
    if (fact.is === 'peer:stop' && this.#truth.isExact) this.#stopReported(process, fact.peer, fact.reason)
  }

  #stopReported(observer: Process, name: string, reason: string): void {
    const truth = this.#truth
    // With two incarnations in a round, the report could mean either.
    const [peer, other] = truth.processes.filter((each) => each.name === name && each.endedAt > truth.settledAt)
    if (peer === undefined) return
    const rule = peer.end === undefined ? 'falseDeath' : peer.end === 'stop' ? 'leave' : 'detection'
    const { reach, settledAt } = truth
    const areSettled = other === undefined && truth.isSettled(peer) && truth.isSettled(observer)
    const areUntouched = reach.isUntouched(peer, settledAt) && reach.isUntouched(observer, settledAt)
    if (!areSettled || !areUntouched || !peer.isConfirmed) return this.#check.excuse(rule)
    // The repeats of releases up to 1.6.0 can crowd the heartbeats of any peer out of a narrow link.
    const isCrowded = reach.hasNarrowLinks && truth.running().some(({ lacksPulls }) => lacksPulls)
    if (peer.isRunning && isCrowded) return this.#check.excuse(rule)
    const report = `${observer.label} reports ${peer.label} as ${reason}`
    this.#check('falseDeath', !peer.isRunning, () => report)
    if (peer.end === 'stop') return this.#check('leave', reason === 'left', () => report)
    if (peer.end === undefined) return
    const ms = truth.now - peer.endedAt
    const silent = truth.processes.filter(({ end, endedAt }) => end === 'vanish' && endedAt > truth.settledAt)
    const silenceLimit = (silent.length > truth.running().length ? unconfirmedMs : silenceMs) * truth.slowness
    const limit = (peer.end === 'kill' ? crashMs : silenceLimit) + truth.delaySince(peer.endedAt)
    this.#check('detection', ms <= limit, () => `${report} ${ms} ms after its end by ${peer.end}`)
  }

  settled(views: ReadonlyMap<Process, View>): void {
    const running = this.#truth.running()
    for (const [process, { live }] of views) {
      const expected = running
        .filter((other) => other !== process)
        .map(({ name }) => name)
        .sort()
        .join(' ')
      const listed = [...live].sort().join(' ')
      this.#check('members', listed === expected, () => `${process.label} lists [${listed}] instead of [${expected}]`)
    }
  }
}
