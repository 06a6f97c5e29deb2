import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { QueueNotice } from '../../../lib/queue/engine.js'
import { QueueNotices } from '../../../lib/work/queues/queue-notices.js'
import { Simulation } from '../../../simulation/index.js'
import { long } from '../../fixtures/long.js'

const nothing: QueueNotice = { services: [], tokens: [], locks: [], hasCancelled: false }

/** Connects a fake engine to the peer. The engine only records the notifications that it receives. */
function engineOn(peer: Telepathine, process: string) {
  const received: QueueNotice[] = []
  const refused: string[] = []
  let listener = (_: QueueNotice): void => undefined
  const end = QueueNotices.connect(getPeerPort(peer), {
    process,
    listen: (given) => {
      listener = given
      return () => undefined
    },
    receive: (notice) => received.push(notice),
    refused: (other) => refused.push(other),
  })
  return { received, refused, end, send: (notice: Partial<QueueNotice>) => listener({ ...nothing, ...notice }) }
}

t.test('notifications of any size are sent to all other peers, except those without a queue', async (t) => {
  const sim = new Simulation({ peers: 7 })
  const without = sim.peers[6] as Telepathine
  const [sender, ...receivers] = sim.peers.slice(0, 6).map((peer, at) => engineOn(peer, `p${at}`))
  await sim.run(5_000)
  const names = Array.from({ length: 500 }, (_, n) => `${n}\0`.padEnd(205, 'x'))
  const tokens = Array.from({ length: 3_000 }, (_, n) => `${n}`.padEnd(24, 'x'))
  sender?.send({ services: names, tokens })
  sender?.send({ services: names, locks: names, hasCancelled: true })
  await sim.run(1_000)
  for (const { received } of receivers) {
    const all = (list: 'services' | 'tokens' | 'locks'): string => received.flatMap((notice) => notice[list]).join()
    t.ok(all('services') === names.join() && all('tokens') === tokens.join() && all('locks') === names.join())
    t.ok(received.some(({ hasCancelled }) => hasCancelled))
  }
  t.strictSame(sender?.received, [])
  t.equal(getPeerPort(without).counters.frames.received.messages, 0, 'a peer without a queue gets no frames')
})

long('engines are told about a peer that refuses connections, but not a silent or stopped one', async (t) => {
  const sim = new Simulation({ peers: 12 })
  const engines = sim.peers.map((peer, at) => engineOn(peer, `p${at}`))
  await sim.run(5_000)
  sim.crash(0)
  sim.crash(1, { silent: true })
  const left = sim.peers[2]?.stop()
  await sim.run(60_000)
  await left
  for (const { refused } of engines.slice(3)) t.strictSame(refused, ['p0'])
})

t.test('malformed notifications are rejected, and all are ignored after the engine disconnects', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [one, other] = sim.peers as [Telepathine, Telepathine]
  const [sender, receiver] = [engineOn(one, 'one'), engineOn(other, 'other')]
  const rejected = t.capture(getPeerPort(other), 'rejected')
  await sim.run(5_000)
  for (const bytes of [[], [0xc1], [1], [0x93, 0x91, 1, 0x90, 0x90]]) {
    getPeerPort(one).send(other.name, [Uint8Array.of(0x6e, ...bytes)])
  }
  await sim.run(1_000)
  sender.send({ services: ['late'] })
  receiver.end()
  await sim.run(1_000)
  t.strictSame([rejected.calls.length, receiver.received], [4, []])
})
