import t from 'tap'
import { MembershipUpdates, maxRetainedMessages } from '../../../lib/http/live/membership-updates.js'

function message(verdict: 'suspect' | 'dead' | 'alive', beat: number, at: number, incarnation = 1) {
  const by = verdict === 'alive' ? 'b:1' : 'c:1'
  return { id: `${verdict} ${incarnation} ${beat}`, by, about: 'b:1', verdict, incarnation, beat, at, stands: true }
}

/** Wraps a `MembershipUpdates`, and lets the test control the clock and the last known state of peer `b:1`. */
class Scene {
  now = 0
  wallOffsetMs = 0
  subject: { incarnation: number; beat: number } | undefined = { incarnation: 1, beat: 5 }
  readonly #updates = new MembershipUpdates({
    clock: { now: () => this.now, wall: () => this.now + this.wallOffsetMs },
    view: { peer: () => this.subject },
  })

  get rows() {
    return this.#updates.rows
  }

  update(messages: ReturnType<typeof message>[], now: number) {
    this.now = now
    return this.#updates.update(messages)
  }
}

t.test('membership messages are ordered by incarnation and heartbeat number, not by timestamp', async (t) => {
  const inOrder = [message('suspect', 5, 30), message('dead', 5, 20), message('alive', 6, 10), message('dead', 1, 0, 2)]
  t.strictSame(new Scene().update(inOrder.toReversed(), 0), inOrder)
})

t.test('a membership message is reported only once, even if it disappears and then reappears', async (t) => {
  const membershipUpdates = new Scene()
  const [first, second] = [message('alive', 6, 10), message('alive', 9, 8_000)]
  t.strictSame(membershipUpdates.update([first], 0), [first])
  t.strictSame(membershipUpdates.update([], 4_000), [])
  t.strictSame(membershipUpdates.update([first, second], 8_000), [second])
  membershipUpdates.update([], 70_000)
  t.strictSame(membershipUpdates.update([first], 70_200), [first], 'no log holds it that long, so it is not remembered')
})

t.test("a membership message's timestamp is updated after a clock change, but not for 1 ms jitter", async (t) => {
  const membershipUpdates = new Scene()
  const times = (...messages: ReturnType<typeof message>[]): number[] => {
    membershipUpdates.update(messages, 0)
    return membershipUpdates.rows.map(({ at }) => at)
  }
  t.strictSame(times(message('dead', 5, 100)), [100])
  t.strictSame(times(message('dead', 5, 101)), [100])
  t.strictSame(times(message('dead', 5, 100), message('dead', 3, 900, 2)), [900])
  t.strictSame(times(message('dead', 3, 3_600_900, 2)), [3_600_900])
})

t.test("a membership message is listed for a minute, even if no peer's log contains it any longer", async (t) => {
  const scene = new Scene()
  scene.update([message('dead', 5, 1_000)], 20_000)
  const { rows } = scene
  scene.wallOffsetMs = 3_600_000
  scene.update([], 20_200)
  scene.update([], 60_999)
  t.strictSame(scene.rows, rows)
  scene.update([], 61_000)
  t.strictSame(scene.rows, [])
})

t.test('a suspicion can still be refuted or replaced after it has disappeared from all peer logs', async (t) => {
  const scene = new Scene()
  scene.update([message('suspect', 5, 0)], 0)
  const stands = (subject: Scene['subject']): boolean[] => {
    scene.subject = subject
    scene.update([], 1_000)
    return scene.rows.map((row) => row.stands)
  }
  t.strictSame(stands({ incarnation: 1, beat: 5 }), [true])
  t.strictSame(stands({ incarnation: 1, beat: 6 }), [false])
  t.strictSame(stands({ incarnation: 2, beat: 1 }), [false])
  t.strictSame(stands(undefined), [false])
  scene.update([message('dead', 9, 2_000)], 2_000)
  t.match([scene.rows.length, scene.rows[0]], [1, { verdict: 'dead', at: 2_000 }])
})

t.test("keeps a limited number of membership messages that are no longer in any peer's log", async (t) => {
  const scene = new Scene()
  const many = Array.from({ length: maxRetainedMessages + 10 }, (_, i) => ({
    ...message('dead', 5, 0),
    id: `${i}`,
    by: `${i}:1`,
  }))
  scene.update(many, 0)
  t.equal(scene.rows.length, many.length)
  scene.update([], 200)
  t.equal(scene.rows.length, maxRetainedMessages)
})
