import t from 'tap'
import { AgreementCheck, agreementTimeoutMs } from '../../../simulation/checks/agreement.js'
import { CheckHarness } from '../fixtures/harness.js'

/**
 * Runs the agreement check on two peers. The writer (`owner`) holds an increasing number, and the reader (`observer`)
 * holds a copy of it.
 */
class Pair {
  readonly known = { observer: 0, owner: 0 }
  isCut = false
  readonly harness = new CheckHarness(
    (context) =>
      new AgreementCheck(context, 'numbers agree', {
        snapshot: ({ index }) => {
          const known = this.#at(index)
          return (observer) =>
            this.#at(observer.index) < known ? { expected: String(known), found: 'less' } : undefined
        },
        canCommunicate: () => !this.isCut,
      }),
  )

  #at(index: number): number {
    return index === 0 ? this.known.observer : this.known.owner
  }

  /** Advances time by `ms`, running the check once per second. Returns the violations. */
  waits(ms: number, eachSecond = (): void => {}): string[] {
    const { harness } = this
    for (const untilMs = harness.nowMs + ms; harness.nowMs < untilMs; harness.nowMs += 1_000) {
      eachSecond()
      harness.sweeps()
    }
    return harness.found
  }
}

t.test('a peer that always lags slightly behind is not a violation', async (t) => {
  const pair = new Pair()
  t.strictSame(
    pair.waits(agreementTimeoutMs * 3, () => (pair.known.observer = pair.known.owner++)),
    [],
  )
})

t.test('detects a peer that makes no progress while the other keeps writing', async (t) => {
  const pair = new Pair()
  t.strictSame(
    pair.waits(agreementTimeoutMs + 2_000, () => pair.known.owner++),
    ['numbers agree'],
  )
})

t.test('the deadline for agreement is enforced only while the peers can reach each other', async (t) => {
  const pair = new Pair()
  pair.isCut = true
  pair.known.owner = 2
  t.strictSame(pair.waits(agreementTimeoutMs * 2), [])
  pair.isCut = false
  t.strictSame(pair.waits(agreementTimeoutMs), [])
  t.strictSame(pair.waits(2_000), ['numbers agree'])
})

t.test('state that a peer lost in a restart does not have to reach the other peers', async (t) => {
  const pair = new Pair()
  pair.known.owner = 2
  pair.waits(agreementTimeoutMs)
  pair.harness.owner.epoch++
  pair.known.owner = 0
  t.strictSame(pair.waits(agreementTimeoutMs * 2), [])
})
