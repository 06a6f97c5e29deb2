/**
 * Measures how long a 1 MB value and a 1 MB event take to reach another process, and verifies them by hash. Also checks
 * that values and events over the size limit are rejected.
 *
 * ```
 * node --import tsx bench/large.ts [--quick] [--json] [--repetitions 9]
 * ```
 */
import type { EventsCommands } from './children/events.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { sleep, until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 9
const bytes = 1 << 20
/** A size that must be rejected, because it is one byte above the default `maxValueBytes`. */
const tooManyBytes = (8 << 20) + 1

interface SentValue {
  hash: string
  startedAt: number
}

/** Measures the time from sending a value until the receiver has it. Throws if no value with the right hash arrives. */
async function measureTransferTimes(
  receiver: Child<EventsCommands>,
  send: () => Promise<SentValue>,
): Promise<number[]> {
  const durations: number[] = []
  for (let i = 0; i < repetitions; i++) {
    await sleep(100)
    const { hash, startedAt } = await send()
    let time = 0
    await until(
      'it arrives whole',
      async () => {
        const arrived = await receiver.call('arrived')
        time = arrived.time
        return arrived.hash === hash
      },
      20_000,
      50,
    )
    durations.push(time - startedAt)
  }
  return durations
}

async function measureOurs(): Promise<{ value: number[]; event: number[]; refused: boolean }> {
  const [sender, receiver] = [await spawnChild<EventsCommands>('events'), await spawnChild<EventsCommands>('events')]
  const [port = 0, other = 0] = await freePorts(2)
  await sender.call('start', 'ours', port, [])
  await receiver.call('start', 'ours', other, [`127.0.0.1:${port}`])
  await until(
    'peers know each other',
    async () => (await sender.call('live')) === 1 && (await receiver.call('live')) === 1,
    20_000,
    50,
  )
  const value = await measureTransferTimes(receiver, () => sender.call('large', 'set', bytes))
  const event = await measureTransferTimes(receiver, () => sender.call('large', 'say', bytes))
  const codes = [await sender.call('refusal', 'set', tooManyBytes), await sender.call('refusal', 'say', tooManyBytes)]
  await endAll([sender, receiver])
  return { value, event, refused: codes.every((code) => code === 'ERR_TOO_LARGE') }
}

const ours = args.includesSystem('ours') ? await measureOurs() : undefined

report(
  'large',
  [
    { name: 'value of 1 MB until heard whole', unit: 'ms', ours: summarize(ours?.value ?? []) },
    { name: 'event of 1 MB until heard whole', unit: 'ms', ours: summarize(ours?.event ?? []) },
    {
      name: 'above maxValueBytes refused with ERR_TOO_LARGE',
      unit: '1 = yes',
      better: 'more',
      ours: ours && summarize([Number(ours.refused)]),
    },
  ],
  args,
)
process.exit()
