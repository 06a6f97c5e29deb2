/**
 * Fuzzes the handoff of writer IDs, which identify counter shares, from one peer to another. A peer parses a list of
 * IDs only after it has claimed or requested them. Mutation alone is unlikely to reach that state, so this target sets
 * it up first.
 */
import assert from 'node:assert/strict'
import { spareIdsKey } from '../../lib/gossip/tables/id-handoff.js'
import { Step } from '../../lib/gossip/tables/steps.js'
import { maxSpareIds } from '../../lib/gossip/tables/writer-ids.js'
import { Cluster } from '../gossip/fixtures/cluster.js'
import { idFields, intercept, offerFrom, stepFrom, withSum } from '../gossip/fixtures/writer-ids.js'

const steps = [Step.ids, Step.claimsIds, Step.hasIds, Step.wantsId, Step.offer] as const
const roles = ['heir', 'joining', 'leaving'] as const

/**
 * Returns the sample inputs. Each is one byte with an index into `steps`, followed by the fields of that step's
 * message.
 */
export function idHandoffInputs(): Uint8Array[] {
  const lists = [0, 1, 3, maxSpareIds, maxSpareIds + 1].map((length) =>
    Array.from({ length }, (_, i) => `${length}x${i}`),
  )
  return [
    ...lists.map((ids) => Uint8Array.of(0, ...idFields(0, ids))),
    ...[1, 2, 3].map((step) => Uint8Array.of(step)),
    Uint8Array.of(4, 7, 0, 0, 0, 0),
  ]
}

/**
 * Creates the fuzz target, which passes each input to three peers: one that is taking over writer IDs from another
 * peer, one that is joining, and one that is leaving.
 */
export function idHandoff(): (bytes: Uint8Array) => void {
  const victims = roles.map(victimIn)
  return (bytes) => {
    for (const receive of victims) receive(bytes)
  }
}

function victimIn(role: (typeof roles)[number]): (bytes: Uint8Array) => void {
  const cluster = Cluster.formed(2, { counterHandoff: true }, 7)
  const sender = cluster.peers[1]!
  const victim = role === 'joining' ? cluster.add() : cluster.peers[0]!
  const { gossip } = victim
  if (role === 'joining') {
    // Leave the joining peer waiting for an ID: the sender advertises a spare one, but the request for it is dropped.
    sender.set(spareIdsKey, '\0\x01')
    let isAsked = false
    intercept(sender, Step.wantsId, () => {
      isAsked = true
      return 'drop'
    })
    victim.start(1, [sender])
    cluster.until(() => isAsked, 1_000)
  } else gossip.receive(offerFrom(sender, 0), 'stream', sender.name, cluster.now)
  if (role === 'leaving') gossip.beginLeave(cluster.now, Infinity)
  gossip.takeEffects()
  let turn = 0
  return (bytes) => {
    const message = stepFrom(sender, steps[(bytes[0] ?? 0) % steps.length]!, bytes.subarray(1))
    const isDatagram = ++turn % 4 === 0
    gossip.receive(
      isDatagram ? withSum(message) : message,
      isDatagram ? 'datagram' : 'stream',
      sender.name,
      cluster.now,
    )
    if (turn % 8 === 0) gossip.tick(cluster.now)
    const sent = gossip.takeEffects().sends.flatMap(({ parts }) => parts)
    assert.ok(Buffer.concat(sent).length < 32 << 10, 'the response fits in the smallest frame')
    const ids = gossip.writerIds.all
    assert.ok(ids.length <= maxSpareIds + 2, `${ids.length} IDs`)
    assert.equal(new Set(ids).size, ids.length, 'no ID is held twice')
    assert.ok(ids.every((id) => /^[0-9a-z]{2,14}$/.test(id)))
  }
}
