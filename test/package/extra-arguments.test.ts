import t from 'tap'
import { Counter } from '../../lib/maps/counter.js'
import { SharedMap } from '../../lib/maps/map.js'
import { Presence } from '../../lib/maps/presence.js'
import { Mapper } from '../../lib/nanite/index.js'
import { Queue } from '../../lib/queue/queue.js'
import { Store } from '../../lib/queue/stores/store.js'
import { Telepathine } from '../../lib/telepathine.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { Network } from '../../simulation/world/network.js'

/** The methods in which an ignored argument would lose data or give a wrong result, with their parameter counts. */
const checked = [
  [Telepathine, { set: 3, delete: 1, keys: 0, addPeer: 1, counter: 1, rekey: 1 }],
  [Telepathine, { hear: 2, hearOnce: 2, know: 2, believe: 2 }],
  [SharedMap, { set: 3, setDefault: 2, delete: 1, clear: 0, keys: 0, entries: 0, values: 0 }],
  [Counter, { add: 1, delete: 0 }],
  [Presence, { track: 2, list: 0 }],
  [Dispatcher, { cancel: 1, progress: 1, retry: 1, discard: 1, pause: 1, resume: 1, limit: 2, lead: 2 }],
  [Dispatcher, { schedules: 0, unschedule: 1, pauseSchedule: 1, resumeSchedule: 1, runSchedule: 1 }],
  [Queue, { store: 1 }],
  [Store, { set: 3, delete: 1, clear: 1, keys: 1 }],
  [Mapper, { push: 3 }],
  [Simulation, { heal: 0, restart: 1, add: 0 }],
  [Network, { cut: 2 }],
] as const

for (const [{ name: owner, prototype }, counts] of checked) {
  t.test(`${owner} rejects an extra argument that matters, before it does anything else`, async (t) => {
    for (const [name, count] of Object.entries(counts)) {
      const given = [...Array.from({ length: count }), 'extra']
      // The prototype has no private fields, so a method that gets past the check throws a TypeError.
      // A generator runs the check in its first step.
      const call = async () => (await Reflect.apply(Reflect.get(prototype, name), prototype, given)).next()
      await t.rejects(call, { code: 'ERR_OPTION', message: /got an extra argument, "extra"/ }, name)
    }
  })
}

t.test('a bound method works as the callback of an array method, or as a signal handler', async (t) => {
  const peer = new Telepathine(0)
  const [map, counter] = [peer.map('m'), peer.counter('c')]
  for (const key of 'abc') map.set(key, 1)
  ;['a'].forEach(map.delete.bind(map))
  new Set(['b']).forEach(map.delete.bind(map))
  ;[1, 2].forEach(counter.add.bind(counter))
  map.forEach(counter.add.bind(counter) as never)
  Array.from(['x'], map.delete.bind(map))
  t.strictSame([[...map.keys()], counter.value], [['c'], 4])
  t.throws(() => Reflect.apply(map.delete.bind(map), undefined, ['c', 'd', 'e']), { code: 'ERR_OPTION' })
  for (const wrong of [[['c']], ['SIGNUP'], ['c', () => undefined]])
    t.throws(() => Reflect.apply(map.clear.bind(map), undefined, wrong), { code: 'ERR_OPTION' })
  t.throws(() => Reflect.apply(counter.add.bind(counter), undefined, [1, 2, 3]), { code: 'ERR_OPTION' })
  await Reflect.apply(peer.stop.bind(peer), undefined, ['SIGTERM', 15])
})

t.test('as a listener, a method that rejects extra arguments needs an arrow function, and others do not', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const [map, errors] = [a.map('m'), [] as Error[]]
  for (const key of 'xy') map.set(key, 1)
  a.on('error', (error) => errors.push(error))
  a.hear('bound', map.delete.bind(map) as never)
  a.hear('wrapped', (key: string) => map.delete(key))
  a.hear('open', a.presence.bind(a) as never)
  await sim.run(2_000)
  b.say('bound', 'x')
  b.say('wrapped', 'y')
  b.say('open', 'users')
  await sim.run(2_000)
  t.strictSame([...map.keys()], ['x'])
  t.match(errors, { length: 1, 0: { code: 'ERR_OPTION', message: /^delete\(\) .*wrap it in an arrow function/ } })
})
