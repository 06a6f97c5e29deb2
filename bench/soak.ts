/**
 * Watches the memory of one peer while up to 14,400 others come and go. They set keys, map entries and presence, say
 * events, and make and serve calls. Most leave in order; now and then their process is killed.
 *
 * A peer remembers the dead for `forgetAfterMS`, and then 4,096 of their names. So only the second half can be flat.
 * `maxSharedBytes` is low, so that the memory of expired entries is full by then, too. A shorter run shortens
 * `forgetAfterMS` and the pauses alike.
 *
 *     node --import tsx bench/soak.ts [--json] [--minutes 120]
 */
import type { SoakCommands } from './children/soak.js'
import { spawnChild } from './lib/child.js'
import { log, readArguments, report } from './lib/report.js'
import { sample } from './lib/sample.js'
import { now, sleep } from './lib/time.js'

const args = readArguments()
const minutes = args.minutes ?? 120
const wholeMs = minutes * 60_000
const forgetAfterMS = wholeMs / 8
const pauseMs = wholeMs / 14_400
const killEvery = 200
const looks = 60

const watched = await spawnChild<SoakCommands>('soak', { execArgv: ['--expose-gc'] })
const seed = await watched.call('stay', forgetAfterMS)
let others = await spawnChild<SoakCommands>('soak')
const megabytes: number[] = []
const begun = now()
let replaced = 0
while (megabytes.length < looks) {
  await others.call('replace', seed, forgetAfterMS)
  await watched.call('use')
  if (++replaced % killEvery === 0) {
    others.signal('SIGKILL')
    others = await spawnChild<SoakCommands>('soak')
  }
  if (now() - begun >= ((megabytes.length + 1) * wholeMs) / looks) {
    megabytes.push((await watched.call('usedBytes')) / 1e6)
    log(`${megabytes.length} of ${looks}: ${replaced} peers, ${megabytes.at(-1)?.toFixed(2)} MB`)
  }
  await sleep(Math.max(0, begun + replaced * pauseMs - now()))
}

const [third, last] = [sample(megabytes.slice(looks / 2, looks * 0.75)), sample(megabytes.slice(looks * 0.75))]
report(
  'soak',
  [
    { name: `peers that came and went in ${minutes} min`, unit: 'count', ours: sample([replaced]) },
    { name: 'heap and buffers, third quarter', unit: 'MB', ours: third },
    { name: 'heap and buffers, last quarter', unit: 'MB', ours: last },
  ],
  args,
)
process.exit()
