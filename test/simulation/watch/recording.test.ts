import t from 'tap'
import { choices } from '../../../simulation/run.js'
import { statesAt, valueAt, type Film } from '../../../simulation/watch/film.js'
import { Recording } from '../../../simulation/watch/recording.js'
import { long } from '../../fixtures/long.js'
import { outcomeOf, recorded } from '../fixtures/films.js'

const textOf = ({ captions }: Film): string => captions.map(({ text }) => text).join('\n')
const endOf = ({ captions }: Film): number => captions.at(-1)?.atMs ?? 0
const labelsAt = (film: Film, atMs: number): string[] => statesAt(film, atMs).map(({ label }) => label)
const count = (labels: readonly string[], label: string): number => labels.filter((each) => each === label).length
const isNear = (a: number, b: unknown): boolean => Math.abs(a - Number(b)) < 0.002

for (const { name } of choices.filter(({ options }) => options.includes('watch'))) {
  t.test(`recording the ${name} scenario does not change its metrics or trace`, async (t) => {
    const settings = { peers: 5, loss: 0.2, times: 2, seconds: 5 }
    t.strictSame((await recorded(name, settings)).outcome, await outcomeOf(name, settings))
  })

  t.test(`the ${name} animation does not claim success if the peers never connect`, async (t) => {
    const { film } = await recorded(name, { peers: 2, loss: 1, latencyMs: [600_000, 600_000], times: 1, seconds: 1 })
    t.match(film.captions.at(-1)?.text, /^(Only|Not all|Still not) /)
  })
}

t.test('rejects a scenario that has no recorder', async (t) => {
  t.throws(() => new Recording('idle'), /scenario must be one of converge, crash, partition, join, got idle/)
})

t.test('the converge animation shows the slowest update, and follows the repair of one lost message', async (t) => {
  const { film, outcome } = await recorded('converge', { peers: 16, loss: 0.3, times: 10, seed: 2 })
  t.ok(isNear(film.changes.at(-1)?.atMs ?? 0, outcome.figures.maxMs))
  const named = film.arrows.filter(({ label }) => label !== undefined && label !== 'lost')
  t.strictSame(
    named.map(({ label }) => label),
    ['heartbeat', 'request', 'delta'],
  )
  const { from: partner, to: peer, arrivedMs = 0 } = named[2]!
  t.match(named, [
    { from: partner, to: peer },
    { from: peer, to: partner },
  ])
  t.not(labelsAt(film, arrivedMs - 0.001)[peer], 'by anti-entropy')
  t.equal(labelsAt(film, arrivedMs)[peer], 'by anti-entropy')
  const [, listed, held] = /heartbeat lists .* version (\d+); \d+ is at (\d+)/.exec(textOf(film)) ?? []
  t.ok(Number(listed) > Number(held))
  const [green, red] = ['good', 'bad'].map((tone) => film.arrows.filter((arrow) => arrow.tone === tone && !arrow.label))
  t.match(textOf(film), `${red!.length} of ${green!.length + red!.length} datagrams lost`)
  const labels = labelsAt(film, endOf(film))
  const byBroadcast = labels.flatMap((label, index) => (label === 'by broadcast' ? index : []))
  t.strictSame(
    byBroadcast.filter((index) => !green!.some(({ to }) => to === index)),
    [],
    'each got a datagram',
  )
  t.match(textOf(film), `All have it: ${byBroadcast.length} by broadcast, ${15 - byBroadcast.length} by anti-entropy.`)
})

long('the converge animation ends at the last repair, even if a duplicate arrives later over TCP', async (t) => {
  const { film, outcome } = await recorded('converge', { peers: 12, loss: 0.5, seed: 2 })
  t.ok(isNear(endOf(film), outcome.figures.maxMs))
  t.match(textOf(film), /So far: \d+ of \d+ datagrams lost/)
})

t.test('the converge animation shows no anti-entropy repair if there is no packet loss', async (t) => {
  const { film } = await recorded('converge', { peers: 5, loss: 0, times: 2 })
  t.equal(count(labelsAt(film, endOf(film)), 'by broadcast'), 4)
  t.match(textOf(film), /0 of 8 datagrams lost.*\nAll have it by broadcast/)
})

t.test('the crash animation shows phi rising until the peer is suspected and then declared dead', async (t) => {
  const { film, outcome } = await recorded('crash', { peers: 8, loss: 0, times: 1, pausing: 0 })
  t.ok(isNear(endOf(film), outcome.figures.detectMaxMs))
  t.equal(count(labelsAt(film, 0), 'observer'), 4)
  t.equal(count(labelsAt(film, endOf(film)), 'knows it is dead'), 7)
  const suspicion = film.captions.find(({ text }) => text.includes('past the threshold'))!
  const gauge = film.gauges.find(({ peer }) => peer === suspicion.about[0])!
  t.ok(valueAt(gauge, 0) < 1 && valueAt(gauge, suspicion.atMs) >= 8)
  t.match(textOf(film), /falls silent[^]*rises[^]*suspects[^]*observers agree[^]*declares it dead[^]*Every survivor/)
})

t.test('the partition animation shows both sides, and counts the keys exchanged after the network heals', async (t) => {
  const { film, outcome } = await recorded('partition', { peers: 6, seconds: 6 })
  t.strictSame(film.groups, [
    [0, 3],
    [1, 2, 4, 5],
  ])
  t.equal(count(labelsAt(film, Number(outcome.figures.splitMs)), 'sees all dead'), 6)
  t.equal(count(labelsAt(film, endOf(film)), 'in sync'), 6)
  const [, byDelta, byBroadcast] = /(\d+) by anti-entropy, (\d+) by broadcast/.exec(textOf(film)) ?? []
  t.equal(Number(byDelta) + Number(byBroadcast), 2 * 2 * 4 * 5)
  t.match(textOf(film), /splits[^]*suspects[^]*declares[^]*heals[^]*gets through[^]*All agree/)
})

t.test('the join animation shows the initial sync and peer discovery at the times given in the report', async (t) => {
  const { film, outcome } = await recorded('join', { peers: 8, times: 1 })
  const complete = film.captions.find(({ text }) => text.includes('has all 80 keys'))
  t.ok(isNear(complete?.atMs ?? 0, outcome.figures.knowsAllMaxMs))
  t.ok(isNear(film.changes.at(-1)?.atMs ?? 0, outcome.figures.knownByAllMaxMs))
  t.strictSame(
    film.gauges.map((gauge) => valueAt(gauge, endOf(film))),
    [8, 80],
  )
  t.match(film.captions.at(-1)?.text, /^All know the new peer/)
})
