import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { captureWarnings } from '../fixtures/warnings.js'

/** Creates a peer with the given counters, and returns it with their tables. */
function withCounters(...names: string[]) {
  const peer = new Telepathine(0)
  for (const name of names) peer.counter(name).add()
  const shared = getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry
  return { peer, shared, tables: [...shared.tables.peer.gossip.tables.ofKind('C')] }
}

t.test("counterCount does not read the counters' names, and counterNames() reads them lazily", async (t) => {
  const { peer, shared, tables } = withCounters('a', 'b', 'c')
  peer.map('no counter').set('x', 1)
  let reads = 0
  for (const table of tables) {
    const { name } = table
    Object.defineProperty(table, 'name', {
      get() {
        reads++
        return name
      },
    })
  }
  t.strictSame([shared.counterCount, reads], [3, 0])
  const [first] = shared.counterNames()
  t.strictSame([first, reads], ['a', 1])
  t.strictSame([...shared.counterNames()], ['a', 'b', 'c'])
})

t.test('iterating counterNames() terminates even if counters are added meanwhile', async (t) => {
  const { peer, shared } = withCounters('a', 'b')
  const names: string[] = []
  for (const name of shared.counterNames()) {
    if (names.push(name) > 10) break
    peer.counter(`after ${name}`).add()
  }
  t.strictSame([names, shared.counterCount], [['a', 'b'], 4])
})

t.test('an unknown counter has no value, and reading does not create it', async (t) => {
  const { shared } = withCounters('a')
  t.equal(shared.counterValue('b'), undefined)
  t.equal(shared.counterCount, 1)
})

t.test('a warning is logged if map and counter names use most of maxSharedBytes', async (t) => {
  const peer = new Telepathine(0, [], { maxSharedBytes: 1 << 20 })
  const add = (count: number) => async (): Promise<void> => {
    for (let i = 0; i < count; i++) peer.counter(`article ${i}`).add()
    for (let i = 0; i < 5_000; i++) peer.map(`only read ${i}`).get('key')
  }
  t.strictSame(await captureWarnings(add(1_500)), [])
  t.match(await captureWarnings(add(3_000)), [/names of shared maps and counters take over 786432 bytes/])
  t.equal(peer.counter('article 2999').value, 1)
})

t.test('mapNames() and counterNames() return the same names as the HTTP routes', async (t) => {
  const peer = await new Telepathine(0, [], { http: true }).start().ready()
  t.teardown(() => peer.stop())
  for (const name of ['used', 'emptied']) peer.map(name).set('key', 1)
  for (const name of ['added', 'deleted']) peer.counter(name).add()
  peer.map('emptied').clear()
  peer.counter('deleted').delete()
  peer.map('only read').get('key')
  peer.presence('users').track('anna')
  const names = { maps: peer.mapNames(), counters: peer.counterNames() }
  t.strictSame(names, { maps: ['used', 'emptied'], counters: ['added', 'deleted'] })
  for (const [route, expected] of Object.entries(names)) {
    const body = (await (await fetch(`http://${peer.name}/${route}`)).json()) as Record<string, { name: string }[]>
    t.strictSame(
      body[route]!.map(({ name }) => name),
      expected,
    )
  }
})
