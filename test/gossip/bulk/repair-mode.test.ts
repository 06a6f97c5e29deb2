import t from 'tap'
import { LegacyMode } from '../../../lib/gossip/bulk/legacy-mode.js'
import { maxUnsolicitedBytes } from '../../../lib/gossip/bulk/offers.js'
import { chooseRepairMode, shouldSwitchToOffer } from '../../../lib/gossip/bulk/repair-mode.js'
import { localCapabilities } from '../../../lib/gossip/capabilities.js'
import { Kind } from '../../../lib/gossip/state/entry.js'
import { bytesOf, Home, nameOf, type Speaker } from '../fixtures/members.js'

const offer = { kind: 'offer' }
const push = (extent: string) => ({ kind: 'push', extent })

/** Creates a sender with two large log entries, and a receiver that supports pulls and has neither entry. */
function setting() {
  const { memberList } = new Home()
  const self = memberList.self as Speaker
  for (const key of ['a', 'b']) self.log.write(Kind.set, key, new Uint8Array(maxUnsolicitedBytes), Infinity, 0, true)
  const meet = (i: number) => {
    const member = memberList.getOrAdd(nameOf(i), 1, 0, undefined, 0)!
    memberList.introduce(member, bytesOf(''))
    return member
  }
  const receiver = meet(1)
  memberList.setCapabilities(receiver, localCapabilities.bytes)
  const deps = { memberList, legacyMode: new LegacyMode(memberList) }
  const after = (from: number) => [{ member: self, from }]
  const usual = { receiver, needs: after(0), fitsDatagram: false, canPull: true, mustPushLocalLog: false }
  const choose = (situation = {}) => chooseRepairMode(deps, { ...usual, ...situation })
  return { deps, self, receiver, after, choose, meetLegacyPeer: () => meet(2) }
}

t.test('a repair that fits in a datagram is always sent inline, rather than as a bulk transfer', async (t) => {
  const { choose, meetLegacyPeer } = setting()
  meetLegacyPeer()
  t.strictSame(choose({ fitsDatagram: true, canPull: false, mustPushLocalLog: true }), { kind: 'inline' })
})

t.test('a repair too large for a datagram is pushed, unless the receiver can pull it', async (t) => {
  const { choose } = setting()
  t.strictSame([choose(), choose({ canPull: false })], [offer, push('none')])
})

t.test('a joining peer pushes its log to a receiver that has none of it', async (t) => {
  const { choose, after } = setting()
  t.strictSame(choose({ mustPushLocalLog: true }), push('localLog'))
  t.strictSame(choose({ mustPushLocalLog: true, needs: after(1) }), offer)
})

t.test('all repairs are pushed until the last peer without pull support has left or been forgotten', async (t) => {
  for (const how of ['dead', 'left'] as const) {
    const { deps, choose, meetLegacyPeer } = setting()
    const legacy = meetLegacyPeer()
    t.strictSame(choose({ mustPushLocalLog: true }), push('all'))
    deps.memberList.stop(legacy, how, 0)
    t.strictSame(choose(), how === 'dead' ? push('all') : offer)
    deps.memberList.forget(legacy, 0)
    t.strictSame(choose(), offer)
  }
})

t.test('repairs are pushed until the receiver has every version from the last push of all logs', async (t) => {
  const { deps, self, receiver, after, choose } = setting()
  deps.legacyMode.recordPush(receiver, after(0))
  t.strictSame(choose({ needs: after(self.maxVersion - 1) }), push('all'))
  t.strictSame(choose({ needs: after(self.maxVersion) }), offer)
})

t.test('a push covers only the selected logs, and the receiver is told to pull the others', async (t) => {
  const { deps, self, receiver } = setting()
  const extents = ['all', 'localLog', 'none'] as const
  const switching = (to: typeof receiver | undefined, log: typeof receiver) =>
    extents.filter((extent) => shouldSwitchToOffer(deps, extent, to, log))
  t.strictSame(switching(receiver, self), ['none'])
  t.strictSame(switching(receiver, receiver), ['localLog', 'none'])
  t.strictSame(switching(undefined, receiver), [], 'but not for an unknown receiver')
})
