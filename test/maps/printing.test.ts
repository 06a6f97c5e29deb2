import { inspect } from 'node:util'
import t from 'tap'
import { World } from '../fixtures/world.js'

t.test('inspect() shows the name and contents of a map, a counter and a presence list', async (t) => {
  const peer = new World().peer(9_000)
  const [map, counter, presence] = [peer.map('flags'), peer.counter('visits'), peer.presence('online')]
  const printed = (): string[] => [map, counter, presence].map((each) => inspect(each, { breakLength: Infinity }))
  t.strictSame(printed(), ["SharedMap(0) 'flags' {}", "Counter 'visits' { value: 0 }", "Presence(0) 'online' {}"])
  map.set('beta', { share: 0.1 })
  map.set('gone', 1)
  map.delete('gone')
  counter.add(4_711)
  presence.track('anna', { tab: 1 })
  const [ofMap, ofCounter, ofPresence] = printed()
  t.equal(ofMap, "SharedMap(1) 'flags' { 'beta' => { share: 0.1 } }")
  t.equal(ofCounter, "Counter 'visits' { value: 4711 }")
  t.equal(
    ofPresence?.replaceAll(/\s+/g, ' '),
    "Presence(1) 'online' { 'anna' => [ { peer: '127.0.0.1:9000', meta: { tab: 1 } } ] }",
  )
})

t.test('inspect() reads and shows only the first entries of a large map or presence list', async (t) => {
  const peer = new World().peer()
  const [map, presence] = [peer.map('m'), peer.presence('p')]
  for (let i = 0; i < 250; i++) {
    map.set(`k${i}`, i)
    presence.track(`k${i}`)
  }
  for (const each of [map, presence]) {
    const count = (maxArrayLength?: number | null): number =>
      inspect(each, maxArrayLength === undefined ? {} : { maxArrayLength }).split('=>').length - 1
    t.match(inspect(each), /^\w+\(250\) '.' \{\n[^]*\n\} and 150 more$/)
    t.strictSame([count(), count(0), count(3), count(250), count(null)], [100, 0, 3, 250, 250])
    t.match(inspect(each, { maxArrayLength: 250 }), /\}$/)
  }
  let read = 0
  const entries = map.entries.bind(map)
  map.entries = function* () {
    for (const entry of entries()) yield (read++, entry)
  }
  inspect(map)
  t.equal(read, 100)
})

t.test('inspect() respects the depth option, as it does for a Map', async (t) => {
  const map = new World().peer().map('m')
  map.set('k', { a: { b: 1 } })
  t.equal(inspect({ map }), "{ map: SharedMap(1) 'm' { 'k' => { a: [Object] } } }")
  t.equal(inspect({ map }, { depth: 0 }), '{ map: [SharedMap] }')
  t.match(inspect({ map }, { depth: null }), '{ a: { b: 1 } }')
})

t.test('inspect() does not throw on a proxy, Object.create() child or prototype of a shared object', async (t) => {
  const peer = new World().peer()
  for (const each of [peer.map('m'), peer.counter('c'), peer.presence('p')]) {
    for (const other of [new Proxy(each, {}), Object.create(each), Object.getPrototypeOf(each)]) {
      t.doesNotThrow(() => inspect(other))
    }
  }
})
