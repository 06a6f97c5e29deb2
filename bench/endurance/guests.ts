/**
 * A second cluster, in which one peer stays while thousands of guests come and go. They set keys, map entries and
 * presence, say events, and make and serve calls. Most leave in order; now and then their process is killed.
 *
 * A peer remembers the dead for `forgetAfterMS`, and then 4,096 of their names. So only the second half can be flat.
 * `maxSharedBytes` is low, so that the memory of expired entries is full by then, too. The model of `main.ts` needs
 * default options and a known list of members, so the guests do not join its cluster.
 */
import type { GuestCommands } from '../children/guests.js'
import { spawnChild } from '../lib/child.js'
import { log } from '../lib/report.js'
import { summarize, type SampleStats } from '../lib/sample.js'
import { now, sleep } from '../lib/time.js'

const killEvery = 200
const sampleCount = 60

/** Lets up to `count` guests pass in `wholeMs`. Returns how many did, and the memory of the peer that stays. */
export async function hostGuests(
  count: number,
  durationMs: number,
): Promise<Record<string, number | SampleStats | undefined>> {
  const forgetAfterMS = durationMs / 8
  const host = await spawnChild<GuestCommands>('guests', { execArgv: ['--expose-gc'] })
  const seed = await host.call('stay', forgetAfterMS)
  let guests = await spawnChild<GuestCommands>('guests')
  const megabytes: number[] = []
  const startedAt = now()
  let guestCount = 0
  while (megabytes.length < sampleCount) {
    if (now() - startedAt >= ((megabytes.length + 1) * durationMs) / sampleCount) {
      megabytes.push((await host.call('usedBytes')) / 1e6)
      log(`${megabytes.length} of ${sampleCount}: ${guestCount} guests, ${megabytes.at(-1)?.toFixed(2)} MB`)
      continue
    }
    await guests.call('replace', seed, forgetAfterMS)
    await host.call('use')
    if (++guestCount % killEvery === 0) {
      guests.signal('SIGKILL')
      guests = await spawnChild<GuestCommands>('guests')
    }
    await sleep(Math.max(0, startedAt + (guestCount * durationMs) / count - now()))
  }
  return {
    guests: guestCount,
    'MB of heap and buffers, third quarter': summarize(megabytes.slice(sampleCount / 2, sampleCount * 0.75)),
    'MB of heap and buffers, last quarter': summarize(megabytes.slice(sampleCount * 0.75)),
  }
}
