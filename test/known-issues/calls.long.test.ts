import t, { type Test } from 'tap'
import type { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { formed, range, runUntil } from '../gossip/fixtures/narrow.js'

const cart = 'x'.repeat(300)

/**
 * Disconnects a caller `outages` times for 1.5 s. Then makes 20 calls, whose handler writes a map entry and returns it,
 * and counts the calls for which each way of reading that entry works.
 */
async function callAfterOutages(t: Test, seed: number, outages: number) {
  const sim = await formed(t, { peers: 4, seed, latencyMs: [0.4, 0.5] })
  const [worker, , , caller] = sim.peers as [Telepathine, Telepathine, Telepathine, Telepathine]
  const work = new Dispatcher(caller)
  new Dispatcher(worker).serve('add', (user: string) => {
    worker.map('carts').set(user, cart)
    return cart
  })
  let serial = 0
  worker.every(20, () => worker.map('log').set(`line ${serial++}`, cart))
  caller.every(50, () => void work.request('add', `guest ${serial++}`).catch(() => undefined))
  // The result depends on when the outages fall relative to the protocol's timers.
  await sim.run(3_000 + 137 * seed)
  for (let i = 0; i < outages; i++) {
    sim.partition([3])
    await sim.run(1_500)
    sim.heal()
    await sim.run(2_500)
  }

  const carts = caller.map('carts')
  const found = { inMap: 0, inResponse: 0, onChange: 0 }
  const users = range(20).map((i) => `user ${i}`)
  carts.on('change', (user, value) => void (users.includes(user) && value === cart && found.onChange++))
  let responses = 0
  for (const user of users) {
    void work.request('add', user).then((response) => {
      if (response === cart) found.inResponse++
      // Allow 20 times the latency, so that a write that is merely in flight isn't counted as missing.
      caller.after(10, () => {
        if (carts.has(user)) found.inMap++
        responses++
      })
    })
    await sim.run(35)
  }
  await runUntil(sim, () => responses === users.length && users.every((user) => carts.has(user)))
  return found
}

t.test('known issue: Responses overtake writes', async (t) => {
  const runs = []
  for (let seed = 1; seed <= 6; seed++) runs.push(await callAfterOutages(t, seed, 3))
  const inMap = runs.map((run) => run.inMap)
  t.ok(Math.min(...inMap) < 10, `after three outages, only ${inMap.join(', ')} of 20 writes precede their responses`)
  t.equal((await callAfterOutages(t, 1, 0)).inMap, 20, 'without outages, all of them do')

  t.ok(
    runs.every(({ inResponse }) => inResponse === 20),
    'workaround: every response contains the value',
  )
  t.ok(
    runs.every(({ onChange }) => onChange === 20),
    'workaround: the change event reports every write',
  )
})
