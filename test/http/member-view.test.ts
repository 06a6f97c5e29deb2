import t from 'tap'
import { MemberView } from '../../lib/http/member-view.js'
import type { PeerPort } from '../../lib/peer/port.js'
import type { PeerView } from '../../lib/gossip/views.js'
import { encodeValue } from '../../lib/common/codec/values.js'

type Standing = Pick<PeerView, 'state' | 'incarnation'>

/** Creates a `MemberView` with fake cluster state and a fake clock. */
function viewOf(seeds: readonly string[]) {
  const clock = { now: 1_000 }
  const standings = new Map<string, Standing>([['127.0.0.1:1', { state: 'alive', incarnation: 7 }]])
  const port = {
    name: '127.0.0.1:1',
    clock: { wall: () => clock.now },
    getInstance: () => undefined,
    state: {
      metadata: { me: true },
      view: {
        peers: () => [...standings.keys()].filter((peer) => peer !== '127.0.0.1:1'),
        peer: (peer: string) => standings.get(peer),
      },
      seeds: () => seeds,
    },
  }
  return { clock, standings, members: new MemberView(port as unknown as PeerPort) }
}

t.test('a member list tracks when peers came up and went down', async (t) => {
  const { clock, standings, members } = viewOf(['127.0.0.1:2', '127.0.0.1:9'])
  t.strictSame(members.unknownSeeds(), ['127.0.0.1:2', '127.0.0.1:9'])
  clock.now = 2_000
  standings.set('127.0.0.1:2', { state: 'alive', incarnation: 3 })
  members.notices([
    { kind: 'peer:new', peer: '127.0.0.1:2', incarnation: 3, metadata: Buffer.from(encodeValue('two', 100)) },
    { kind: 'peer:start', peer: '127.0.0.1:2' },
  ])
  t.strictSame(members.unknownSeeds(), ['127.0.0.1:9'])
  t.match(members.all(), [
    { name: '127.0.0.1:1', self: true, since: 1_000, metadata: { me: true }, incarnation: 7 },
    { name: '127.0.0.1:2', self: false, since: 2_000, metadata: 'two', state: 'alive', port: 2 },
  ])
  clock.now = 3_000
  standings.set('127.0.0.1:2', { state: 'dead', incarnation: 3 })
  members.notices([{ kind: 'peer:stop', peer: '127.0.0.1:2', reason: 'failed' }])
  t.match(members.all()[1], { state: 'dead', since: 3_000, metadata: 'two' })
  clock.now = 4_000
  standings.set('127.0.0.1:2', { state: 'alive', incarnation: 3 })
  members.notices([{ kind: 'peer:start', peer: '127.0.0.1:2' }])
  t.match(members.all()[1], { state: 'alive', since: 4_000, metadata: 'two' })
  clock.now = 5_000
  members.notices([{ kind: 'peer:start', peer: '127.0.0.1:2' }])
  t.match(members.all()[1], { since: 4_000 }, 'it was up already')
  members.notices([{ kind: 'peer:new', peer: '127.0.0.1:2', incarnation: 5, metadata: new Uint8Array(0) }])
  t.match(members.all()[1], { since: 5_000, metadata: undefined }, 'it has restarted')
  t.equal(members.firstSeen('127.0.0.1:2'), 2_000, 'the first time stays')
  standings.delete('127.0.0.1:2')
  members.notices([{ kind: 'peer:forgotten', peer: '127.0.0.1:2' }])
  t.equal(members.all().length, 1)
  t.equal(members.firstSeen('127.0.0.1:2'), 1_000, 'forgotten')
})

t.test('members are sorted by host and port', async (t) => {
  const { standings, members } = viewOf([])
  const others = ['127.0.0.1:10', '10.0.0.1:5', '127.0.0.1:2']
  for (const peer of others) standings.set(peer, { state: 'alive', incarnation: 1 })
  const names = members.all().map(({ name }) => name)
  t.strictSame(names, ['10.0.0.1:5', '127.0.0.1:1', '127.0.0.1:2', '127.0.0.1:10'])
})
