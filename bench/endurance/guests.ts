/**
 * A membership churn test in a second cluster, in which one long-lived peer stays while thousands of short-lived peers
 * ("guests") join and leave. They write keys, map entries and presence, publish events, and make and serve calls. Most
 * shut down gracefully, but occasionally their process is killed.
 *
 * A peer remembers dead peers for `forgetAfterMS`, and after that it keeps up to 4,096 of their names, so memory usage
 * can only be flat in the second half of the run. `maxSharedBytes` is set low, so that the memory for expired entries
 * has also reached its limit by then. The short-lived peers don't join the cluster of `main.ts`, because its model
 * requires default options and a known list of members.
 */
import type { GuestCommands } from '../children/guests.js'
import { spawnChild } from '../lib/child.js'
import { log } from '../lib/report.js'
import { summarize, type SampleStats } from '../lib/sample.js'
import { now, sleep } from '../lib/time.js'

const peersBetweenKills = 200
const sampleCount = 60

/**
 * Starts and stops up to `count` short-lived peers within `durationMs`. Returns how many there were, and the memory
 * usage of the long-lived peer.
 */
export async function runPeerChurn(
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
    if (++guestCount % peersBetweenKills === 0) {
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
