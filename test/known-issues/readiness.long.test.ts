import t, { type Test } from 'tap'
import { Telepathine } from '../../lib/index.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { until } from '../fixtures/until.js'
import { ask } from '../http/fixtures/ask.js'

const [oldKey, newKey] = ['the key before the rotation', 'the key after the rotation']

/** Starts three peers with the old key, on real sockets because the simulator doesn't encrypt. */
async function startCluster(t: Test) {
  const seeds: string[] = []
  const transports = new Map<Telepathine, SocketTransport>()
  const start = async (network: string, port = 0): Promise<Telepathine> => {
    const transport = new SocketTransport()
    const peer = new Telepathine(port, () => seeds, { network, transport, http: true, preset: 'local' })
    transports.set(peer, transport)
    t.teardown(() => peer.stop())
    return peer.start().ready()
  }
  const peers: Telepathine[] = []
  for (let i = 0; i < 3; i++) {
    peers.push(await (await start(oldKey)).joined())
    seeds.push(peers[i]!.name)
  }
  const [last, ...others] = peers.toReversed() as [Telepathine, Telepathine, Telepathine]
  await until(() => peers.every((peer) => peer.livePeers().length === 2))

  /** Replaces the two other peers with ones that have the new key, at the same addresses. */
  const restartOthers = async (how: 'stop' | 'crash'): Promise<Telepathine[]> => {
    for (const peer of others) await (how === 'stop' ? peer.stop() : transports.get(peer)!.close())
    await until(() => last.livePeers().length === 0)
    return Promise.all(others.map(({ port }) => start(newKey, port)))
  }
  return { last, others, restartOthers }
}

/** Waits until two seeds reject the peer, and returns the status code of `/readyz`. */
async function statusWhenRejected(peer: Telepathine): Promise<number> {
  await until(() => getPeerPort(peer).state.seedRejections.active.length === 2 && peer.livePeers().length === 0)
  return (await ask(peer, '/readyz')).status
}

t.test('known issue: Missed key rotation', async (t) => {
  const missed = await startCluster(t)
  const [rotated] = await missed.restartOthers('stop')
  rotated!.map('prices').set('tea', 3)
  t.equal(await statusWhenRejected(missed.last), 200, 'a peer that missed a rotation by restarts stays ready')
  t.notOk(missed.last.map('prices').has('tea'), 'it serves stale data')

  const healthy = await startCluster(t)
  await healthy.restartOthers('crash')
  t.equal(
    await statusWhenRejected(healthy.last),
    503,
    'a healthy peer is unready if two others return with a wrong key',
  )

  const rekeyed = await startCluster(t)
  for (const keys of [[oldKey, newKey], [newKey, oldKey], newKey]) for (const peer of rekeyed.others) peer.rekey(keys)
  t.equal(await statusWhenRejected(rekeyed.last), 503, 'workaround: a peer that missed a rekey() rotation is unready')
  await t.resolves(
    until(() => [missed, healthy].every(({ last }) => getPeerPort(last).problems.counts.key > 0)),
    'workaround: both peers with the wrong readiness report a key problem',
  )
})
