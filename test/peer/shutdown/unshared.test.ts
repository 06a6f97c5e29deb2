import t from 'tap'
import { errorCodeOf } from '../../../lib/common/thrown.js'
import type { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { pubsub } from '../../../lib/pubsub/pubsub.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'

const writes: Record<string, (peer: Telepathine) => unknown> = {
  'an event': (peer) => peer.say('event'),
  'a published message': (peer) => pubsub(peer).publish('event'),
  'a key': (peer) => peer.set('key', 1),
  'a map entry': (peer) => peer.map('map').set('key', 1),
  'a counter increment': (peer) => peer.counter('counter').add(1),
}
const writeAll = (peer: Telepathine): unknown => Object.values(writes).map((write) => write(peer))
const advice = 'await peer.ready() before stop()'

/**
 * Stops the peer and returns the advice (the text after the semicolon) from each resulting warning, including delayed
 * warnings. If `stop()` rejects, the error's code comes last.
 */
async function remediesOfStop(world: World, peer: Telepathine): Promise<unknown[]> {
  const codes: unknown[] = []
  const warnings = await captureWarnings(async () => {
    await world.settle(peer.stop()).catch((error: unknown) => codes.push(errorCodeOf(error)))
    await world.run(6_000)
  })
  return [...warnings.map((warning) => warning.split('; ')[1]), ...codes]
}

for (const [kind, write] of Object.entries(writes)) {
  for (const seeds of ['list', 'function']) {
    t.test(`stop() warns only if ${kind} was written before ready() resolved (seed ${seeds})`, async (t) => {
      const world = new World()
      const servers = await world.cluster(2)
      let arrivals = 0
      for (const server of servers) {
        server.hear('event', () => arrivals++)
        server.on('set', () => arrivals++)
        server.map('map').on('change', () => arrivals++)
        server.counter('counter').on('change', () => arrivals++)
      }
      const names = [servers[0]!.name]
      const early = /map|counter/.test(kind) ? [advice, 'ERR_PEER_LOST'] : [advice]
      for (const isReady of [false, true]) {
        const peer = world.peer(0, seeds === 'list' ? names : () => names).start()
        if (isReady) await world.settle(peer.ready())
        write(peer)
        t.strictSame([await remediesOfStop(world, peer), arrivals], isReady ? [[], 2] : [early, 0])
      }
      await world.stop()
    })
  }
}

t.test('stop() before ready() warns once about all unsent writes, and the next start() sends them', async (t) => {
  const world = new World()
  const [peer, other] = (await world.cluster(2)) as [Telepathine, Telepathine]
  let heard = 0
  other.hear('event', () => heard++)
  await world.settle(peer.stop())
  writeAll(peer.start())
  t.strictSame(await remediesOfStop(world, peer), [advice, 'ERR_PEER_LOST'])
  peer.start()
  await world.until(() => heard === 2 && other.map('map').has('key'))
  await world.stop()
})

t.test('stop() before ready() does not warn if there is no other peer or the application wrote nothing', async (t) => {
  const world = new World()
  for (const seeds of [[], ['127.0.0.1:9000']]) {
    const alone = world.peer(9000, seeds).start()
    writeAll(alone)
    t.strictSame(await remediesOfStop(world, alone), [])
  }
  const peer = world.peer(0, ['127.0.0.1:9000']).start()
  getPeerPort(peer).registerLayerPrefix('layer:')
  peer.say('layer:event')
  peer.set('layer:key', 1)
  t.strictSame(await remediesOfStop(world, peer), [])
})

t.test('calling stop(), start() and stop() in quick succession does not warn about earlier writes', async (t) => {
  const world = new World()
  const [, peer] = (await world.cluster(2)) as [Telepathine, Telepathine]
  peer.set('key', 1)
  void peer.stop()
  t.strictSame(await remediesOfStop(world, peer.start()), [])
  await world.stop()
})

const seedAdvice = 'check that a seed is running and accepts this peer'

for (const waitMs of [0, 6_000]) {
  t.test(`stop() rejects if the peer has waited ${waitMs} ms for its seeds and has unsent events`, async (t) => {
    for (const [kind, codes] of [
      ['an event', ['ERR_PEER_LOST']],
      ['a published message', ['ERR_PEER_LOST']],
      ['a key', []],
    ] as const) {
      const world = new World()
      const peer = await world.settle(world.peer(0, ['127.0.0.1:9000']).start().ready())
      await world.run(waitMs)
      writes[kind]!(peer)
      t.strictSame(await remediesOfStop(world, peer), [seedAdvice, ...codes], kind)
    }
  })
}

t.test('stop() only warns about the events of a seed that is alone', async (t) => {
  const world = new World()
  const peer = await world.settle(world.peer(9001, [':9000', ':9001']).start().joined())
  peer.say('event')
  t.strictSame(await remediesOfStop(world, peer), [seedAdvice])
})

t.test('stop() resolves if the events of a waiting peer have reached a seed that started later', async (t) => {
  const world = new World()
  const peer = await world.settle(world.peer(0, [':9000']).start().ready())
  await world.run(6_000)
  peer.say('event')
  let heard = 0
  world
    .peer(9000)
    .start()
    .hear('event', () => heard++)
  await world.run(10)
  t.strictSame([await remediesOfStop(world, peer), heard], [[], 1])
  await world.stop()
})

t.test('stop() does not reject for an event that a client of the waiting peer has received', async (t) => {
  const world = new World()
  const peer = await world.settle(world.peer(9001, [':9000']).start().ready())
  const client = await world.settle(world.peer(0, [peer.name]).start().ready())
  await world.run(12_000)
  peer.say('event')
  await world.run(3_000)
  await world.settle(client.stop())
  await world.run(100)
  peer.set('key', 1)
  t.strictSame(await remediesOfStop(world, peer), [seedAdvice])
})

t.test('if a peer that has not joined loses a write, the advice of stop() is to await joined()', async (t) => {
  const world = new World()
  const alice = await world.settle(world.peer(9000).start().ready())
  const bob = await world.settle(world.peer(0, [alice.name]).start().ready())
  bob.map('settings').set('mode', 'night')
  await captureWarnings(async () => {
    const [, result] = await world.settle(Promise.allSettled([alice.stop(), bob.stop()]))
    t.match(result, { reason: { code: 'ERR_PEER_LOST', message: /await peer\.joined\(\) before you write/ } })
  })
})
