import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { defaultConfig } from '../lib/gossip/config.js'
import { Gossip } from '../lib/gossip/gossip.js'
import { happens, seededRandom } from '../lib/common/pure/random.js'
import { Telepathine } from '../lib/telepathine.js'
import { Dispatcher } from '../lib/work/index.js'

/** The classes of one release that simulated peers use. */
export interface Release {
  readonly Telepathine: typeof Telepathine
  readonly Dispatcher: typeof Dispatcher
  readonly Gossip: typeof Gossip
  readonly defaultConfig: typeof defaultConfig
}

/** The release in these sources. */
export const present: Release = withBothNames({ Telepathine, Dispatcher, Gossip, defaultConfig })

/** Offset from the seed of the run to the seed that distributes the releases. */
const releaseSeed = 2 ** 41

/** Loads a release from the folder of its built package. */
export async function releaseIn(folder: string): Promise<Release> {
  const load = (file: string): Promise<object> => import(pathToFileURL(resolve(folder, 'dist', file)).href)
  // this file, in packages that are bundled
  const bundled = 'simulation/release.js'
  if (existsSync(resolve(folder, 'dist', bundled))) {
    return withBothNames(((await load(bundled)) as { present: Release }).present)
  }
  const files = ['lib/telepathine.js', 'lib/work/index.js', 'lib/gossip/gossip.js', 'lib/gossip/config.js']
  return withBothNames(Object.assign({}, ...(await Promise.all(files.map(load)))) as Release)
}

/** Up to 1.5.0, two methods of `Gossip` have other names. Either release's simulator can load the other's class. */
function withBothNames(release: Release): Release {
  class Machine extends release.Gossip {}
  const methods = Machine.prototype as unknown as Record<string, unknown>
  for (const [name, former] of Object.entries({ takeEffects: 'drain', planWake: 'nextWake' })) {
    if (name in methods) methods[former] = methods[name]
    else methods[name] = methods[former]
  }
  return { ...release, Gossip: Machine }
}

/** Selects the release that a peer runs from this epoch of its machine on. */
export type ReleaseOf = (index: number, epoch: number) => Release

/** Selects one of two releases at random at each start of a peer. Without another release, it is always this one. */
export function mixedReleases(seed: number, other: Release | undefined): ReleaseOf {
  if (other === undefined) return () => present
  // drawn by peer and epoch, so that a shrunk run keeps the same choices
  return (index, epoch) => (happens(seededRandom(seed + releaseSeed).fork(`${index} ${epoch}`), 0.5) ? other : present)
}
