import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import * as present from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { mixedClusterReleases, firstRelease, releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'
import { savedBytes } from '../http/fixtures/saved-bytes.js'
import { logText } from '../net/fixtures/compressible.js'

t.setTimeout(fileTimeoutMs)

const text = logText(1 << 20)

// Always include the first release, because it is the only one that rejects a hello message with additional bytes.
for (const release of new Set([firstRelease, ...mixedClusterReleases])) {
  t.test(`current peers use compression with each other, but not with release ${release.version}`, async (t) => {
    const entry = pathToFileURL(join(await releasedPackage(release.commit), 'dist/lib/index.js'))
    const earlier = (await import(entry.href)) as typeof present
    const peers: present.Telepathine[] = []

    /** Adds a peer with a large value, and waits until every peer has all values. */
    async function add({ Telepathine }: typeof present, options: present.TelepathineOptions): Promise<void> {
      const seeds = peers.map(({ name }) => name)
      const peer = new Telepathine(0, seeds, { network: 'the key of this test', http: true, ...options })
      peer.on('peer:rejected', ({ reason }) => t.fail(reason))
      t.teardown(() => peer.stop())
      peer.set('text', text)
      peers.push(await peer.start().ready())
      await until(() => peers.every((a) => peers.every((b) => a === b || a.getRemote(b.name, 'text') === text)))
    }

    await add(present, { compress: true })
    await add(earlier, {})
    t.strictSame(await savedBytes(peers[0]!), { sent: 0, received: 0 })
    await peers.pop()!.stop()
    await add(present, {})
    t.ok((await savedBytes(peers[0]!)).sent > text.length / 2)
  })
}
