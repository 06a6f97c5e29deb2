import t from 'tap'
import { diagnose, createNameShortener } from '../../../lib/dashboard/data/diagnosis.js'
import type { PeerRow, MembershipUpdateRow } from '../../../lib/http/live/protocol.js'

/** Creates a row of the peers table, with default values. */
function peer(key: string, state: PeerRow['state'] = 'alive', since = 0): PeerRow {
  const rest = { incarnation: 1, place: 0, phi: null, muteSince: null, version: 1, keys: 0, bytes: 0, metadata: '' }
  return { key, state, since, ...rest }
}

function update(
  by: string,
  about: string,
  verdict: MembershipUpdateRow['verdict'] = 'suspect',
  stands = true,
): MembershipUpdateRow {
  return { key: `${by} ${about}`, by, about, verdict, at: 0, stands }
}

const three = ['a:1', 'b:1', 'c:1'].map((name) => peer(name))

t.test('reports good health for a healthy cluster, and for a lone peer that no seed has rejected', async (t) => {
  t.match(diagnose('a:1', three, []), { level: 'good', lines: ['3 of 3 peers alive, no suspicions.'] })
  const { level } = diagnose('a:1', [...three, peer('d:1', 'left')], [update('b:1', 'c:1', 'suspect', false)])
  t.equal(level, 'good', 'peers that left and refuted suspicions are no problem')
  t.match(diagnose('a:1', [peer('a:1')], []), { level: 'good', lines: [/^This peer is alone/] })
  t.match(diagnose('a:1', [peer('a:1')], [], [{ key: 'b:1', reason: 'no network key in common' }]), {
    level: 'bad',
    lines: ['Seed b:1 rejected this peer: no network key in common.'],
  })
})

t.test("reports a problem's cause and remedy, and lists the other affected peers", async (t) => {
  const udp = { kind: 'udp', cause: 'UDP is \u202e blocked', remedy: 'open it', since: 0 }
  const problems = ['a:1', 'b:1'].map((name) => ({ key: name, peer: name, ...udp }))
  t.strictSame(diagnose('a:1', three, [], [], problems), {
    level: 'warn',
    lines: ['This peer: UDP is \\u{202e} blocked; open it. Also on b:1.'],
  })
})

t.test('a rejection by a seed is only a warning if other peers are known', async (t) => {
  const { level, lines } = diagnose('a:1', three, [], [{ key: 'd:1', reason: 'x' }])
  t.strictSame([level, lines], ['warn', ['Seed d:1 rejected this peer: x.']])
})

t.test('suspicions that were refuted are not reported', async (t) => {
  const peers = [peer('a:1'), peer('b:1'), peer('c:1', 'suspect')]
  const refuted = [update('b:1', 'a:1', 'suspect', false), update('b:1', 'c:1', 'suspect', false), update('a:1', 'c:1')]
  t.strictSame(diagnose('a:1', peers, refuted).lines, ['c:1 is suspected by this peer.'])
})

t.test('a suspicion message names the suspected peer and the peers that suspect it', async (t) => {
  const peers = [peer('a:1'), peer('b:1'), peer('c:1', 'suspect')]
  t.match(diagnose('a:1', peers, [update('a:1', 'c:1'), update('b:1', 'c:1')]), {
    level: 'warn',
    lines: ['c:1 is suspected by this peer and b:1.'],
  })
  t.strictSame(diagnose('a:1', three, [update('b:1', 'a:1'), update('c:1', 'a:1', 'dead')]).lines, [
    'This peer was declared dead by c:1.',
    'This peer is suspected by b:1.',
  ])
  const many = Array.from({ length: 5 }, (_, i) => peer(`x${i}:1`, 'suspect'))
  t.equal(diagnose('a:1', [...three, ...many], []).lines.at(-1), '2 more peers are suspected.')
})

t.test('the warning for an unresponsive connection names the peer and when it stopped responding', async (t) => {
  const [a, b] = [peer('a:1'), { ...peer('b:1'), muteSince: Date.UTC(2030, 0, 1, 12, 0, 7) }]
  const { level, lines } = diagnose('a:1', [a, b], [])
  t.equal(level, 'warn')
  t.match(lines, [/^b:1 has not responded on its connection since .*07.*\.$/])
  t.notMatch(diagnose('a:1', [a, { ...b, state: 'dead' }], []).lines.join(), 'responded')
})

t.test('lists dead peers, and points out if they share a host or failed at the same time', async (t) => {
  const alive = Array.from({ length: 20 }, (_, i) => peer(`10.0.1.${i}:1`))
  const one = diagnose('10.0.1.0:1', [...alive, peer('10.0.2.1:1', 'dead')], [])
  t.strictSame(one, { level: 'bad', lines: ['1 of 21 peers dead: 10.0.2.1:1.'] })
  const host = [1, 2].map((port) => peer(`10.0.2.1:${port}`, 'dead', port * 60_000))
  t.match(diagnose('10.0.1.0:1', [...alive, ...host], []).lines, [
    '2 of 22 peers dead: 10.0.2.1:1 and 10.0.2.1:2.',
    'All 2 peers on host 10.0.2.1 are dead.',
  ])
  const group = [1, 2, 3, 4].map((i) => peer(`10.0.2.${i}:1`, 'dead', i === 4 ? 3_600_000 : i * 1_000))
  t.match(diagnose('10.0.1.0:1', [...alive, ...group], []).lines, [
    '4 of 24 peers dead: 10.0.2.1:1, 10.0.2.2:1, 10.0.2.3:1 and 1 more.',
    /^3 peers failed within 10 s, at /,
  ])
  const large = Array.from({ length: 40 }, (_, i) => peer(`10.0.3.${i}:1`))
  t.equal(diagnose('10.0.1.0:1', [...alive, ...large, ...group], []).lines.length, 1, '3 of 64 are no pattern')
  const [x, y, z] = [1, 2, 3].map((port) => peer(`10.0.2.1:${port}`, 'dead'))
  const oneHost = [x, y, z].filter((each) => each !== undefined)
  t.strictSame(
    diagnose('10.0.1.0:1', [...alive, ...oneHost], []).lines.slice(1),
    ['All 3 peers on host 10.0.2.1 are dead.'],
    'the host explains the common time',
  )
  const half = diagnose('a:1', [peer('a:1'), peer('b:1', 'dead')], [])
  t.match(half.lines[1], /minority side of a partition/)
})

t.test('messages escape invisible characters in names', async (t) => {
  t.match(diagnose('a:1', [...three, peer('\u202e\n:1', 'dead')], []).lines[0], String.raw`\u{202e}\u{a}:1`)
})

t.test('peer names are shortened to the port if all peers share a host', async (t) => {
  t.equal(createNameShortener(['127.0.0.1:1', '127.0.0.1:2'])('127.0.0.1:2'), ':2')
  t.equal(createNameShortener(['[::1]:1', '[::1]:2'])('[::1]:2'), ':2')
  t.equal(createNameShortener(['10.0.0.1:1', '10.0.0.2:1'])('10.0.0.2:1'), '10.0.0.2:1')
})
