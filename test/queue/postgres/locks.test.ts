import sinon from 'sinon'
import t, { type Test } from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { realClock } from '../../../lib/queue/postgres/timers.js'
import type { ProcessLease } from '../../../lib/queue/postgres/lease.js'
import { PgLocks } from '../../../lib/queue/postgres/locks.js'
import { reconcileIntervalMs, type BatchRunner } from '../../../lib/queue/postgres/batch-runner.js'
import { groupEvents, type BatchArguments, toHex } from '../../../lib/queue/postgres/wire.js'

/** Simulates processes that compete for one lock without notifications, on virtual time. Each statement takes 1 ms. */
function sharedLock(t: Test, count: number) {
  const clock = sinon.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval'] })
  const now = sinon.stub(realClock, 'now').callsFake(() => clock.now)
  const after = sinon.stub(realClock, 'after').callsFake(systemClock.after)
  t.teardown(() => (now.restore(), after.restore(), clock.restore()))
  const counts = { tries: 0, holders: 0 }
  let line: { readonly process: number; readonly id: number; readonly turn: number }[] = []
  let turns = 0

  const answer = (process: number, { ended_locks = [], tried_locks = [] }: BatchArguments): unknown[] => {
    line = line.filter((it) => it.process !== process || !ended_locks.includes(it.id))
    counts.tries += tried_locks.length
    return tried_locks.flatMap(({ id }) => {
      const ahead = line.findIndex((it) => it.process === process && it.id === id)
      if (ahead < 0) line.push({ process, id, turn: ++turns })
      const head = line[0] as (typeof line)[number]
      if (head.process === process) return [['granted', head.id, head.turn]]
      return ahead > 0 ? [['behind', id, head.turn, ahead]] : []
    })
  }
  const processes = Array.from({ length: count }, (_, process) => {
    let isRequested = false
    const step = (isLook: boolean): void => {
      const args: BatchArguments = {}
      locks.addToBatch(args, isLook)(groupEvents(answer(process, args)))
    }
    const request = (): void => {
      if (!isRequested) setTimeout(() => ((isRequested = false), step(false)), 1)
      isRequested = true
    }
    const releaseLock = async (id: number) => (answer(process, { ended_locks: [id] }), true)
    const lease = { checkTerm: () => 1n, keeper: { releaseLock } } as unknown as ProcessLease
    const locks: PgLocks = new PgLocks({ request } as BatchRunner, lease, Infinity, (name) => locks.wake(name))
    setInterval(() => step(true), reconcileIntervalMs)
    return locks
  })
  /** Requests the lock from each process in rotation, and holds it for `holdMs` each time. */
  const request = async (requests: number, holdMs: number): Promise<void> => {
    for (let n = 0; n < requests; n++) {
      const locks = processes[n % count] as PgLocks
      void locks.lock({ name: 'l', signal: new AbortController().signal, lost: () => undefined }).then((lock) => {
        counts.holders++
        if (holdMs < Infinity) setTimeout(() => void lock?.release(), holdMs)
      })
      await clock.tickAsync(2)
    }
  }
  return { clock, counts, request }
}

for (const count of [3, 20, 100]) {
  t.test(`waiters acquire a released lock promptly and with little polling (${count} processes)`, async (t) => {
    const { clock, counts, request } = sharedLock(t, count)
    await request(200, 14)
    await clock.tickAsync(200 * 25 - clock.now)
    t.equal(counts.holders, 200)
    t.ok(counts.tries < 200 * 20, `${counts.tries} tries`)
  })
}

t.test('a waiter for a long-held lock backs off to the regular poll interval', async (t) => {
  const { clock, counts, request } = sharedLock(t, 2)
  await request(2, Infinity)
  await clock.tickAsync(5_500)
  t.ok(counts.tries <= 32, `${counts.tries} tries`)
  counts.tries = 0
  await clock.tickAsync(10 * reconcileIntervalMs)
  t.equal(counts.tries, 10)
})

t.test('if a lock is held for long periods, only the first few waiters poll at a higher rate', async (t) => {
  const { clock, counts, request } = sharedLock(t, 50)
  await request(50, 10_000)
  await clock.tickAsync(9_000)
  counts.tries = 0
  await clock.tickAsync(10 * reconcileIntervalMs)
  t.ok(counts.tries < 1.5 * 50 * 10, `${counts.tries} tries, of which the looks make nearly 500`)
})
