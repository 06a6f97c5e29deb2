import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import ts from 'typescript'
import { AppHost } from '../../lib/apps/index.js'
import { Entities } from '../../lib/entities/index.js'
import { FileShare } from '../../lib/files/share.js'
import { Counter } from '../../lib/maps/counter.js'
import { SharedMap } from '../../lib/maps/map.js'
import { Presence } from '../../lib/maps/presence.js'
import { Agent, Mapper } from '../../lib/nanite/index.js'
import { NCAgent, NCServer } from '../../lib/netcluster/index.js'
import { Queue } from '../../lib/queue/queue.js'
import { Store } from '../../lib/queue/stores/store.js'
import { Servent } from '../../lib/servent/index.js'
import { Telepathine } from '../../lib/telepathine.js'
import { Dispatcher } from '../../lib/work/index.js'
import { pubsub } from '../../lib/pubsub/index.js'
import { Simulation } from '../../simulation/index.js'

const surface = readFileSync(join(import.meta.dirname, 'surface/present.txt'), 'utf8')
const source = ts.createSourceFile('surface.d.ts', surface, ts.ScriptTarget.Latest)

const classes = {
  Telepathine,
  SharedMap,
  Counter,
  Presence,
  Dispatcher,
  Queue,
  Store,
  Entities,
  Simulation,
  AppHost,
  FileShare,
  Agent,
  Mapper,
  Servent,
  NCAgent,
  NCServer,
}

/** Lookups and `stop` are often used as callbacks, and an extra argument can't change what the others should do. */
const unlimited = new Set([
  ...'get has getRemote getRemoteKeys peek job isDurable knows app versions agents read stop'.split(' '),
  ...'toJSON gossipNow forEach address now stats differences on once off eventNames waitFor'.split(' '),
])
const emitterMethodPattern = /Any|[lL]istener|[mM]any/

/** A `...rest` parameter stands for the input and the options, except in these methods. */
const restLengths: Readonly<Record<string, number>> = { say: 3, serve: 1 }

/** Returns the highest number of parameters of each method, among its overloads. */
function parameterCounts(owner: string): Map<string, number> {
  const counts = new Map<string, number>()
  const visit = (node: ts.Node): void => {
    const isOwner = (ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node)) && node.name?.text === owner
    if (!isOwner) return ts.forEachChild(node, visit)
    for (const member of node.members) {
      if (!(ts.isMethodDeclaration(member) || ts.isMethodSignature(member)) || !ts.isIdentifier(member.name)) continue
      const rest = member.parameters.find(({ dotDotDotToken }) => dotDotDotToken)
      if (rest !== undefined && rest.name.getText(source) !== 'rest') continue
      const count = member.parameters.length + (rest === undefined ? 0 : (restLengths[member.name.text] ?? 2) - 1)
      counts.set(member.name.text, Math.max(count, counts.get(member.name.text) ?? 0))
    }
  }
  visit(source)
  return counts
}

for (const [owner, { prototype }] of Object.entries(classes)) {
  t.test(`every method of ${owner} rejects an extra argument before it does anything else`, async (t) => {
    const methods = [...parameterCounts(owner)].filter(
      ([name]) => !unlimited.has(name) && !emitterMethodPattern.test(name),
    )
    t.ok(methods.length > 0)
    for (const [name, count] of methods) {
      const given = [...Array.from({ length: count }), 'extra']
      // Its parser separates the optional arguments, and has its own test.
      if (owner === 'Mapper' && name === 'request') continue
      // The prototype has no private fields, so a method that gets past the check throws a TypeError.
      const call = async () => Reflect.apply(Reflect.get(prototype, name), prototype, given)
      await t.rejects(call, { code: 'ERR_OPTION', message: /got an extra argument, "extra"/ }, name)
    }
  })
}

t.test('methods still work as callbacks and listeners', async (t) => {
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
  t.equal(Object.prototype.toString.call(Store.prototype.set.bind({} as Store)), '[object AsyncFunction]')
  await Reflect.apply(peer.stop.bind(peer), undefined, ['SIGTERM', 15])
})

t.test("a bound method works as a listener of the library's own events", async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const [map, joins, errors] = [a.map('m'), a.counter('joins'), [] as Error[]]
  for (const key of 'xyz') map.set(key, 1)
  a.on('error', (error) => errors.push(error))
  a.on('peer:start', joins.add.bind(joins, 1))
  a.hear('drop', map.delete.bind(map) as never)
  a.hear('drop', (key) => Reflect.apply(map.clear.bind(map), undefined, [key]))
  pubsub(a).subscribe('drop', map.delete.bind(map) as never)
  await sim.run(2_000)
  b.say('drop', 'x')
  await Promise.all([pubsub(b).publish('drop', 'y'), sim.run(2_000)])
  t.strictSame([[...map.keys()], joins.value], [['z'], 1])
  t.match(errors, [{ message: /^clear\(\) got an extra argument/ }], 'a mistake inside a listener is still rejected')
})

t.test('a method that receives all the arguments of an event works however it is attached', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const [map, channels, errors] = [a.map('m'), pubsub(a), [] as Error[]]
  const keys = ['once', 'deferred', 'wrapped', 'forwarded']
  for (const key of [...keys, 'joined', 'announced', 'kept']) map.set(key, 1)
  const remove = map.delete.bind(map) as (...values: unknown[]) => boolean
  a.on('error', (error) => errors.push(error))
  a.once('peer:start', map.delete.bind(map, 'joined'))
  a.hearOnce('once', remove)
  a.on('say:deferred', remove, { promisify: true })
  a.hear('wrapped', (...values) => remove(...values))
  a.hear('forwarded', channels.publish.bind(channels, 'out'))
  a.on('peer:start', channels.publish.bind(channels, 'out', 'announced'))
  channels.subscribe('out', remove)
  await sim.run(2_000)
  for (const key of keys) b.say(key, key)
  await sim.run(2_000)
  await setImmediate()
  t.strictSame([[...map.keys()], errors], [['kept'], []])
})

t.test("a listener that passes a prefix to clear() is rejected, even if it has the method's name", async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const [map, errors] = [a.map('m'), [] as Error[]]
  const cache = { clear: (prefix: unknown) => Reflect.apply(map.clear.bind(map), undefined, [prefix]) }
  map.set('kept', 1)
  a.on('error', (error) => errors.push(error))
  a.hear('flush', cache.clear.bind(cache))
  a.once('peer:start', cache.clear.bind(cache))
  a.on('say:flush', (prefix, peer) => Reflect.apply(map.clear.bind(map), undefined, [prefix, peer]))
  await sim.run(2_000)
  b.say('flush', 'user:')
  await sim.run(2_000)
  t.strictSame([...map.keys()], ['kept'])
  t.match(errors, [{ message: /^clear\(\) got an extra argument/ }, { message: /"user:"/ }, { message: /"user:"/ }])
})
