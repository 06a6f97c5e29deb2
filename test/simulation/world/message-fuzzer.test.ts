import t from 'tap'
import { pick, seededRandom } from '../../../lib/common/pure/random.js'
import { BarePeer } from '../../../simulation/peers/bare-peer.js'
import { standardChecks } from '../../../simulation/checks/standard.js'
import { peerNameForIndex } from '../../../simulation/world/machine.js'
import { MessageFuzzer } from '../../../simulation/world/message-fuzzer.js'
import { World } from '../../../simulation/world/world.js'
import { long } from '../../fixtures/long.js'

/** Length of the header: magic, version, kind, cluster tag, and the sender with its incarnation. */
const headBytes = 32

t.test('peers reject random, corrupted and wrong-cluster messages, and ignore replayed ones', async (t) => {
  const world = new World({ seed: 1, checks: standardChecks })
  const peers = Array.from({ length: 4 }, (_, i) => new BarePeer(world, i === 0 ? [] : [peerNameForIndex(0)]))
  for (const peer of peers) peer.start()
  const reasons = new Map<string, number>()
  world.onNotices = (_, notices) => {
    for (const notice of notices) {
      if (notice.kind === 'rejected') reasons.set(notice.reason, (reasons.get(notice.reason) ?? 0) + 1)
    }
  }
  const stranger = new MessageFuzzer(world, seededRandom(2))
  for (let i = 0; i < 2_000; i++) {
    stranger.send((peers[i % 4] as BarePeer).name)
    if (i % 50 === 0) peers[i % 4]?.set(`key ${i % 3}`, Uint8Array.of(i & 255, i >> 8))
    world.run(10)
  }
  for (const reason of ['another cluster', 'corrupted in transit', 'not a message']) {
    t.ok((reasons.get(reason) ?? 0) > 50, `${reason}: ${reasons.get(reason)} times`)
  }
  t.ok(
    peers.every((peer) => peer.live().length === 3),
    'the peers know only each other',
  )
  t.strictSame(world.checker.violations, [])
})

long('random bytes after a valid header cause no exception and no large allocation', async (t) => {
  const world = new World({ seed: 3 })
  const peers = Array.from({ length: 3 }, (_, i) => new BarePeer(world, i === 0 ? [] : [peerNameForIndex(0)]))
  for (const peer of peers) peer.start()
  const heads: Uint8Array[] = []
  world.onDelivery = (_, bytes) => void (heads.length < 200 && heads.push(bytes.slice(0, headBytes)))
  world.run(3_000)
  const { gossip, name } = peers[0] as BarePeer
  const dice = seededRandom(4)
  const reasons = new Set<string>()
  let most = 0
  for (let i = 0; i < 20_000; i++) {
    const head = pick(dice, heads) ?? new Uint8Array(0)
    const bytes = new Uint8Array(head.length + dice.below(200))
    // Mix in small byte values, which decode as plausible lengths and counts. Bytes with the high bit set decode as
    // huge ones.
    for (let at = head.length; at < bytes.length; at++) bytes[at] = dice.below(dice.below(2) === 0 ? 16 : 256)
    bytes.set(head)
    const before = process.memoryUsage().arrayBuffers
    gossip.receive(bytes, 'stream', name, world.time.nowMs)
    most = Math.max(most, process.memoryUsage().arrayBuffers - before)
    for (const notice of gossip.takeEffects().notices) if (notice.kind === 'rejected') reasons.add(notice.reason)
  }
  t.ok(reasons.size > 4, `rejected for: ${[...reasons].join(', ')}`)
  t.ok(most <= 1 << 20, `at most ${most} bytes for one message of some 200`)
})
