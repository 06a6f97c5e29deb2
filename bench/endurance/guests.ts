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
import { sample, type Sample } from '../lib/sample.js'
import { now, sleep } from '../lib/time.js'

const killEvery = 200
const looks = 60

/** Lets up to `count` guests pass in `wholeMs`. Returns how many did, and the memory of the peer that stays. */
export async function hostGuests(count: number, wholeMs: number): Promise<Record<string, number | Sample | undefined>> {
  const forgetAfterMS = wholeMs / 8
  const host = await spawnChild<GuestCommands>('guests', { execArgv: ['--expose-gc'] })
  const seed = await host.call('stay', forgetAfterMS)
  let guests = await spawnChild<GuestCommands>('guests')
  const megabytes: number[] = []
  const begun = now()
  let passed = 0
  while (megabytes.length < looks) {
    if (now() - begun >= ((megabytes.length + 1) * wholeMs) / looks) {
      megabytes.push((await host.call('usedBytes')) / 1e6)
      log(`${megabytes.length} of ${looks}: ${passed} guests, ${megabytes.at(-1)?.toFixed(2)} MB`)
      continue
    }
    await guests.call('replace', seed, forgetAfterMS)
    await host.call('use')
    if (++passed % killEvery === 0) {
      guests.signal('SIGKILL')
      guests = await spawnChild<GuestCommands>('guests')
    }
    await sleep(Math.max(0, begun + (passed * wholeMs) / count - now()))
  }
  return {
    guests: passed,
    'MB of heap and buffers, third quarter': sample(megabytes.slice(looks / 2, looks * 0.75)),
    'MB of heap and buffers, last quarter': sample(megabytes.slice(looks * 0.75)),
  }
}
