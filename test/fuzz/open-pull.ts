/**
 * Adds a valid pull token to fuzz inputs. A peer accepts `part` messages and closing `offer` messages only if they have
 * the token of a pull that is in progress, which mutation is unlikely to guess.
 */
import { defaultConfig } from '../../lib/gossip/config.js'
import { getIdentity } from '../../lib/gossip/identity.js'
import { Reader, Writer } from '../../lib/gossip/wire/bytes.js'
import { clusterTag, Message, readHeader, writeHeader, type MessageKind } from '../../lib/gossip/wire/message.js'
import { nameOf } from '../gossip/fixtures/members.js'

/** Converts a fuzz input to messages for the peer under test, and observes the messages that the peer sends. */
export interface Framing {
  wrap(bytes: Uint8Array): Uint8Array[]
  sent(message: Uint8Array): void
}

const tag = clusterTag(defaultConfig.cluster)
const kinds = [Message.offer, Message.pull, Message.part] as const

function open(message: Uint8Array): { index: number; token: number; rest: Uint8Array } | undefined {
  const reader = new Reader(message)
  const header = readHeader(reader, tag)
  const index = kinds.findIndex((kind) => 'kind' in header && header.kind === kind)
  return index < 0 ? undefined : { index, token: reader.varint(), rest: message.subarray(reader.at) }
}

/**
 * Converts a recorded `offer`, `pull` or `part` message to a fuzz input: the message kind, followed by the bytes after
 * the token. Returns an empty array for other messages.
 */
export function withoutToken(message: Uint8Array): Uint8Array[] {
  const opened = open(message)
  return opened === undefined ? [] : [Uint8Array.of(opened.index, ...opened.rest)]
}

/**
 * Wraps each fuzz input in a message with the token (request ID) of the peer's latest pull. An `offer` message from the
 * other peer follows each input, so that a pull is always in progress.
 */
export function inOpenPull(): Framing {
  const sender = { name: nameOf(2), incarnation: 1, beat: 0 }
  let token = 0
  const begin = (kind: MessageKind, ownToken: number): Writer => {
    const writer = new Writer()
    writeHeader(writer, kind, tag, sender)
    writer.varint(ownToken)
    return writer
  }
  const offer = begin(Message.offer, 0)
  offer.varint(1)
  offer.u48(getIdentity(sender.name, sender.incarnation).id)
  for (const field of [2 ** 40, 2, 0, 0]) offer.varint(field)
  const offered = offer.take()
  return {
    wrap: (bytes) => {
      const writer = begin(kinds[(bytes[0] ?? 0) % kinds.length]!, token)
      writer.raw(bytes.subarray(1))
      return [writer.take(), offered]
    },
    sent: (message) => {
      const opened = open(message)
      if (opened !== undefined && kinds[opened.index] === Message.pull) token = opened.token
    },
  }
}
