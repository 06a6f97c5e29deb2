// Keeps calls within the caller's availability zone, and falls back to another zone if the local workers are
// unavailable or full. It starts two workers in the east and one in the west, and then stops them one by one:
//
//   node examples/zones.js
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'

/**
 * Calls a worker that is tagged with `zone`, or else a worker in any other zone.
 *
 * - A worker is full only when it has reached both the `concurrency` and `queue` limits passed to `serve`. Lower
 *   `queue` to fall back sooner.
 * - Timeouts and handler errors don't trigger the fallback. Calls to a killed or unresponsive worker can fail until it
 *   is declared dead.
 * - If you add sticky routing, each key maps to one worker per zone, and its calls wait while that worker is full. The
 *   fallback ignores the key, so a call that you retry with the same key can run twice.
 */
async function requestNear(work, zone, name, input) {
  try {
    return await work.request(name, input, { tags: [zone] })
  } catch (error) {
    const isRejected = ['ERR_NO_WORKER', 'ERR_BUSY', 'ERR_DRAINING'].includes(error.code)
    if (!isRejected || error.maybeExecuted) throw error // the handler may have run
    const select = (workers) => {
      const far = workers.filter(({ tags }) => !tags.includes(zone))
      return far[Math.floor(Math.random() * far.length)]
    }
    return work.request(name, input, { select }).catch((second) => {
      throw second.code === 'ERR_NO_WORKER' ? error : second // no other zone serves it
    })
  }
}

const caller = await new Telepathine(0).start().ready()
const work = new Dispatcher(caller)
const peers = ['east', 'east', 'west'].map((zone, i) => {
  const peer = new Telepathine(0, [caller.name]).start()
  new Dispatcher(peer).serve('where', () => `${zone} ${i}`, { tags: [zone] })
  return peer
})
await work.waitFor('where', { count: 3 })

for (const peer of peers) {
  const calls = Array.from({ length: 50 }, () => requestNear(work, 'east', 'where'))
  console.log([...new Set(await Promise.all(calls))].sort().join(', '))
  await peer.stop({ grace: 1_000 })
}
await caller.stop()
