import type { Fact, View } from '../facts.js'
import type { Check } from './rules.js'
import type { Part, Process, Truth } from './truth.js'

/** Longest times in a calm cluster: until all know of a crash and of silence, and until a peer has joined. */
const crashMs = 200
const silenceMs = 5_000
const joinMs = 7_000
/** Silence if most peers fall silent. Too few remain to confirm a suspicion, and a peer may be the one cut off. */
const unconfirmedMs = 10_000

/** Who is alive, how soon the others know, and how long joining takes. */
export class Membership implements Part {
  readonly #truth: Truth
  readonly #check: Check

  constructor(truth: Truth, check: Check) {
    this.#truth = truth
    this.#check = check
  }

  take(fact: Fact, process: Process): void {
    const truth = this.#truth
    if (fact.is === 'stopped') {
      const { live } = fact.view
      this.#check(
        'members',
        live.length === 0,
        () => `${process.label} has stopped, and lists ${live.join(', ')} as alive`,
      )
    }
    if (!truth.isCalm || !truth.isExact) return
    if (fact.is === 'peer:stop') this.#stopReported(process, fact.peer, fact.reason)
    if (fact.is === 'joined') {
      const ms = fact.at - process.startedAt
      this.#check(
        'joinTime',
        ms <= joinMs + truth.delaySince(process.startedAt),
        () => `${process.label} took ${ms} ms`,
      )
    }
  }

  #stopReported(observer: Process, name: string, reason: string): void {
    const truth = this.#truth
    // With two incarnations in a round, the report could mean either.
    const [peer, other] = truth.processes.filter((each) => each.name === name && each.endedAt > truth.settledAt)
    if (peer === undefined || other !== undefined || !truth.isSettled(peer) || !truth.isSettled(observer)) return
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
      this.#check('joinTime', process.joinedAt !== Infinity, () => `joined() of ${process.label} has not resolved`)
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
