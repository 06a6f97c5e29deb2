/**
 * Measures how long a reconnecting peer takes to receive 5 MB of keys over a 10 Mbit/s link. Five peers write the keys
 * while the link is down. Even without `--rivals`, the result is compared with a raw TCP stream of the same keys and
 * values. Requires root and iproute2.
 *
 * ```
 * node --import tsx bench/narrow.ts [return]
 * ```
 */
import type { NarrowCommands } from './children/narrow.js'
import type { Child } from './lib/child.js'
import { withoutSetup, runInterleaved, type RoundResults } from './lib/interleave.js'
import { runOverThrottledLink } from './lib/linked-pair.js'
import { hosts, startNetwork, type ThrottledLink } from './lib/throttled-link.js'
import { readArguments, report } from './lib/report.js'
import { now } from './lib/time.js'

const args = readArguments(['return'])
await startNetwork()

const writerCount = 5
/** The number of keys that each writer sets, with a 1,000-byte value each. */
const keysPerWriter = args.quick ? 100 : 1_000
const [senderHost, receiverHost] = hosts

type Endpoint = Child<NarrowCommands>
type Metric = 'ms' | 'meetingMs'
type Transfer = (sender: Endpoint, receiver: Endpoint, link: ThrottledLink) => Promise<RoundResults<Metric>>

const catchUp: Transfer = async (sender, receiver, link) => {
  await sender.call('start', senderHost, writerCount, senderHost)
  await receiver.call('start', receiverHost, 1, senderHost)
  await Promise.all([sender.call('sees', writerCount), receiver.call('sees', writerCount)])
  link.cut()
  await Promise.all([sender.call('sees', writerCount - 1), receiver.call('sees', 0)])
  await sender.call('write', keysPerWriter)
  await receiver.call('expect', writerCount, keysPerWriter)
  link.restore()
  const startedAt = now()
  const { reconnectedAt, completeAt } = await receiver.call('arrival')
  return { ms: completeAt - startedAt, meetingMs: reconnectedAt - startedAt }
}

const stream: Transfer = async (sender, receiver) => {
  const length = await sender.call('offerStream', senderHost, writerCount, keysPerWriter)
  return { ms: await receiver.call('readStream', senderHost, length) }
}

const starters = {
  ours: withoutSetup(() => runOverThrottledLink('narrow', catchUp)),
  tcp: withoutSetup(() => runOverThrottledLink('narrow', stream)),
}
// Always include the raw TCP stream, because it needs no installation and this library's time means little without that
// baseline.
const columns = await runInterleaved<Metric>({ includesSystem: () => true }, starters, {
  rounds: args.repetitions ?? 5,
})
const name = `a link of 10 Mbit/s returns, until ${(writerCount * keysPerWriter) / 1_000} MB have arrived`
report(
  'narrow',
  [
    { id: 'return', name, unit: 'ms', ...columns('ms') },
    { name: 'of that, until the peer lists a writer as alive', unit: 'ms', ...columns('meetingMs') },
  ],
  args,
)
process.exit()
