import { Writer } from '../../lib/gossip/wire/bytes.js'
import type { GossipConfig } from '../../lib/gossip/config.js'
import { Expiry } from '../../lib/gossip/state/expiry.js'
import { getIdentity } from '../../lib/gossip/identity.js'
import type { KeyLogListener } from '../../lib/gossip/state/key-log.js'
import { Member } from '../../lib/gossip/membership/member.js'
import { MemberList } from '../../lib/gossip/membership/member-list.js'
import { clusterTag, Message, writeHeader } from '../../lib/gossip/wire/message.js'
import { EffectQueue } from '../../lib/gossip/effect-queue.js'
import { Sections } from '../../lib/gossip/wire/sections.js'

/** A peer that has just started. */
export interface BootstrapPeer {
  readonly name: string
  readonly incarnation: number
}

/**
 * Encodes a single delta message that describes all peers, with the first peer as its sender. Peers that receive it
 * form a cluster immediately, whereas thousands of peers would take most of an hour to join one by one.
 *
 * @throws RangeError if there are no peers
 */
export function encodeBootstrapMessage(newPeers: readonly BootstrapPeer[], config: GossipConfig): Uint8Array {
  const memberList = new MemberList({
    config,
    expiry: new Expiry(),
    logListener: ignoreChanges,
    effects: new EffectQueue(),
  })
  const [first, ...others] = newPeers.map(({ name, incarnation }) => new Member(getIdentity(name, incarnation)))
  if (first === undefined) throw new RangeError('peers must not be empty')
  memberList.setSelf(first)
  const writer = new Writer(1 << 20)
  writeHeader(writer, Message.delta, clusterTag(config.cluster), { ...first.identity, beat: 0 })
  // These header fields are zero, because the delta isn't a response to a request and carries no rates.
  for (let i = 0; i < 4; i++) writer.u8(0)
  const sections = new Sections(memberList, config, () => {})
  for (const member of [first, ...others]) {
    member.metadata = config.metadata
    member.capabilities = config.capabilities
    sections.write(writer, member, 0, Infinity, 'atLeastOne', 0)
  }
  sections.end(writer)
  writer.varint(0)
  return writer.take()
}

/** Ignores all changes, because the member list is only used to encode the message. */
const ignoreChanges: KeyLogListener = {
  changed() {},
  removed() {},
  expired() {},
  event() {},
  eventsMissed() {},
  omitted() {},
  tableRecord() {},
  tableRecordMissed() {},
  peerEntry() {},
}
