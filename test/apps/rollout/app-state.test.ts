import t from 'tap'
import {
  selectPeers,
  isNewerCommand,
  createCommandIdAndTime,
  rankPeers,
  parseStatus,
  parseDesiredState,
  type Want,
  appNameFromKey,
} from '../../../lib/apps/rollout/app-state.js'

const now = Date.UTC(2026, 0, 1)
const want = (peers?: number): Want => {
  return { run: true, ...createCommandIdAndTime(undefined, now), peers, hash: undefined, version: undefined }
}
const hosts = Array.from({ length: 20 }, (_, n) => `10.0.0.${n}:1`)

t.test('selectPeers() chooses the same peers regardless of the order of its input', async (t) => {
  t.strictSame(selectPeers('a/b', want(), hosts), hosts)
  t.strictSame(selectPeers('a/b', want(30), hosts), hosts)
  const chosen = selectPeers('a/b', want(5), hosts)
  t.equal(new Set(chosen).size, 5)
  t.strictSame(selectPeers('a/b', want(5), hosts.toReversed()), chosen)
  t.notSame(selectPeers('a/c', want(5), hosts), chosen)
})

t.test('at most one of the peers selected for an app changes when a peer joins or leaves', async (t) => {
  const chosen = selectPeers('a/b', want(5), hosts)
  const without = selectPeers(
    'a/b',
    want(5),
    hosts.filter((peer) => peer !== chosen[0]),
  )
  t.strictSame(without.slice(0, 4), chosen.slice(1))
  const more = selectPeers('a/b', want(5), [...hosts, '10.0.1.1:1'])
  t.ok(more.filter((peer) => chosen.includes(peer)).length >= 4)
})

t.test('rankPeers() returns the same ranking regardless of the order of its input', async (t) => {
  t.strictSame(rankPeers('a/b', hosts), rankPeers('a/b', hosts.toReversed()))
  t.strictSame(rankPeers('a/b', hosts).slice(0, 5), selectPeers('a/b', want(5), hosts))
})

t.test('the later of two desired states wins, even with clock skew', async (t) => {
  const first = want()
  const second = { ...first, ...createCommandIdAndTime(first, now - 60_000) }
  t.ok(isNewerCommand(second, first), 'given by one whose clock is behind')
  t.notOk(isNewerCommand(first, second))
  t.notOk(isNewerCommand(first, first))
  t.ok(isNewerCommand(first, undefined))
  const [a, b] = [
    { ...first, order: 'a' },
    { ...first, order: 'b' },
  ]
  t.ok(isNewerCommand(b, a) && !isNewerCommand(a, b), 'all peers pick the same one of two concurrent commands')
})

t.test('ignores malformed desired states and statuses', async (t) => {
  const { order, at } = createCommandIdAndTime(undefined, now)
  t.strictSame(parseDesiredState({ run: true, order, at, more: 1 }, now), { ...want(), order, at })
  for (const value of [
    undefined,
    1,
    {},
    { run: 1, order, at },
    { run: true, order: '', at },
    { run: true, order },
    { run: true, order, at, peers: 0.5 },
    { run: true, order, at, hash: 'x' },
    { run: true, order, at, version: '1' },
    { run: true, order, at: 0 },
    { run: true, order, at: now + 86_400_001 },
  ])
    t.equal(parseDesiredState(value, now), undefined)
  t.match(parseStatus({ state: 'failed', order, error: 'x'.repeat(9_999) }), { error: /^x{2000}$/, tried: false })
  const none = [null, {}, { state: 'great', order }, { state: 'running' }]
  for (const value of none) t.equal(parseStatus(value), undefined)
})

t.test('appNameFromKey() extracts the app name from an apps:want: key, and ignores invalid keys', async (t) => {
  t.equal(appNameFromKey('apps:want:zoo/echo'), 'zoo/echo')
  for (const key of ['apps:want:', 'apps:want:../x', 'apps:at:zoo/echo', 'zoo/echo'])
    t.equal(appNameFromKey(key), undefined)
})
