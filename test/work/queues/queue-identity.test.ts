import t from 'tap'
import { getDispatcherInternals } from '../../../lib/work/dispatcher.js'
import { Dispatcher, openQueue, type Queue } from '../../../lib/work/index.js'
import { identityRecordName } from '../../../lib/work/queues/queue-identity.js'
import { Simulation } from '../../../simulation/index.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { folder, peerWith } from '../fixtures/queued.js'
import { forEver } from '../fixtures/simulated.js'

/** Creates three simulated peers. The first two share a queue, and the third has its own. */
async function cluster() {
  const sim = new Simulation({ peers: 3 })
  const [shared, own] = [await openQueue('memory:'), await openQueue('memory:')]
  const [a, b, c] = sim.peers.map((peer, at) => new Dispatcher(peer, { queue: at < 2 ? shared : own }))
  return { sim, a: a as Dispatcher, b: b as Dispatcher, c: c as Dispatcher }
}

const serve = (work: Dispatcher, name: string) => work.serve(name, () => undefined, { durable: true })

async function otherQueues(work: Dispatcher, name: string): Promise<readonly string[] | undefined> {
  return (await work.queues()).find((info) => info.name === name)?.otherQueues
}

t.test('peers that serve one job name from different queues warn and list each other in otherQueues', async (t) => {
  const { sim, a, b, c } = await cluster()
  const [first, second, third] = sim.peers.map(({ name }) => name)
  for (const work of [a, b]) serve(work, 'bill')
  serve(c, 'mail')
  a.serve('mail', () => undefined)
  t.strictSame(await captureWarnings(() => sim.run(15_000)), [], 'different names, and direct calls, are no mistake')
  serve(c, 'bill')
  const warnings = await captureWarnings(() => sim.run(15_000))
  t.equal(warnings.length, 3, 'each peer warns once')
  t.ok(
    warnings.some((text) => text.startsWith(`${third} serves "bill" from a different queue than ${first} (memory:)`)),
  )
  t.strictSame(await otherQueues(a, 'bill'), [third])
  t.strictSame((await otherQueues(c, 'bill'))?.toSorted(), [first, second].toSorted())
  await c.stop({ grace: 0 })
  await sim.run(1_000)
  t.equal(await otherQueues(a, 'bill'), undefined)
})

t.test('peers emit one error for each name that they lead on different queues, but none for a job name', async (t) => {
  const { sim, a, c } = await cluster()
  const errors: Error[] = []
  sim.peers[0]!.on('error', (error) => errors.push(error))
  for (const work of [a, c]) serve(work, 'bill')
  await captureWarnings(() => sim.run(30_000))
  t.strictSame(errors, [])
  for (const work of [a, c]) for (const name of ['boss', 'bill']) work.lead(name, forEver)
  t.equal((await captureWarnings(() => sim.run(30_000))).length, 4)
  t.match(errors, [
    { code: 'ERR_QUEUE', message: / leads "boss" from a different queue/ },
    { code: 'ERR_QUEUE', message: / leads "bill" from a different queue/ },
  ])
  t.equal(errors.length, 2)
})

t.test('a copy of a queue directory is a different queue, but another path to the original is not', async (t) => {
  const [path, copy] = [await folder(t), await folder(t)]
  const queue: Queue = await openQueue(`file:${path}`)
  const a = await peerWith(t, queue)
  await until(async () => (await queue.engine.records?.all())?.length === 1)
  await queue.backup(copy)
  const same = await peerWith(t, await openQueue(`file:${path}/.`), [a.peer.name])
  const other = await peerWith(t, await openQueue(`file:${copy}`), [a.peer.name])
  for (const { work } of [same, other]) serve(work, 'bill')
  await a.work.waitFor('bill', { count: 2 })
  await until(async () => (await otherQueues(other.work, 'bill')) !== undefined)
  await until(async () => (await otherQueues(a.work, 'bill')) !== undefined)
  t.strictSame(await otherQueues(a.work, 'bill'), [other.peer.name])
})

t.test('a copied database is treated as a different queue, unless its location is the same or unknown', async (t) => {
  const sim = new Simulation({ peers: 3 })
  const places = ['', 'original', 'copy']
  const works: Dispatcher[] = []
  for (const [at, peer] of sim.peers.entries()) {
    const queue = await openQueue('memory:')
    works.push(new Dispatcher(peer, { queue }))
    Object.assign(getDispatcherInternals(works[at]).router.durable!.engine.values!, { place: async () => places[at] })
    await queue.engine.records!.replace({ name: identityRecordName, revision: 0, bytes: Uint8Array.of(1) }, [])
    serve(works[at]!, 'bill')
  }
  const others = () => Promise.all(works.map((work) => otherQueues(work, 'bill')))
  t.equal((await captureWarnings(() => sim.run(15_000))).length, 2)
  t.strictSame(await others(), [undefined, [sim.peers[2]!.name], [sim.peers[1]!.name]])
  places[1] = 'copy'
  await sim.run(6_000)
  t.strictSame(await others(), [undefined, undefined, undefined], 'both addresses now lead to one database')
})
