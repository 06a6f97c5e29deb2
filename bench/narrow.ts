/**
 * Measures how long a returning peer takes to get 5 MB of keys over a link of 10 Mbit/s. Five peers write them while
 * the link is cut. A bare TCP stream of the same keys and values always runs beside it. Needs root and iproute2.
 *
 *     node --import tsx bench/narrow.ts [return]
 */
import type { NarrowCommands } from './children/narrow.js'
import type { Child } from './lib/child.js'
import { anew, inTurns, type Values } from './lib/in-turns.js'
import { overLink } from './lib/linked-pair.js'
import { hosts, startNetwork, type NarrowLink } from './lib/narrow-link.js'
import { readArguments, report } from './lib/report.js'
import { now } from './lib/time.js'

const args = readArguments(['return'])
await startNetwork()

const writers = 5
/** Each value has 1,000 bytes. */
const keysOfWriter = args.quick ? 100 : 1_000
const [senderHost, receiverHost] = hosts

type End = Child<NarrowCommands>
type Quantity = 'ms' | 'meetingMs'
type Transfer = (sender: End, receiver: End, link: NarrowLink) => Promise<Values<Quantity>>

const catchUp: Transfer = async (sender, receiver, link) => {
  await sender.call('start', senderHost, writers, senderHost)
  await receiver.call('start', receiverHost, 1, senderHost)
  await Promise.all([sender.call('sees', writers), receiver.call('sees', writers)])
  link.cut()
  await Promise.all([sender.call('sees', writers - 1), receiver.call('sees', 0)])
  await sender.call('write', keysOfWriter)
  await receiver.call('expect', writers, keysOfWriter)
  link.mend()
  const begun = now()
  const { metAt, completeAt } = await receiver.call('arrival')
  return { ms: completeAt - begun, meetingMs: metAt - begun }
}

const stream: Transfer = async (sender, receiver) => {
  const length = await sender.call('offerStream', senderHost, writers, keysOfWriter)
  return { ms: await receiver.call('readStream', senderHost, length) }
}

const sides = { ours: anew(() => overLink('narrow', catchUp)), tcp: anew(() => overLink('narrow', stream)) }
// The stream needs no installation, and our time means little without it.
const columns = await inTurns<Quantity>({ wants: () => true }, sides, { rounds: args.repetitions ?? 5 })
const name = `a link of 10 Mbit/s returns, until ${(writers * keysOfWriter) / 1_000} MB have arrived`
report(
  'narrow',
  [
    { id: 'return', name, unit: 'ms', ...columns('ms') },
    { name: 'of that, until the peer lists a writer as alive', unit: 'ms', ...columns('meetingMs') },
  ],
  args,
)
process.exit()
