import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import * as present from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'
import { savedBytes } from '../http/fixtures/saved-bytes.js'
import { logText } from '../net/fixtures/compressible.js'

t.setTimeout(fileTimeoutMs)

const text = logText(1 << 20)

t.test(`peers use compression with peers on release ${previousRelease.version}`, async (t) => {
  const entry = pathToFileURL(join(await releasedPackage(), 'dist/lib/index.js'))
  const previous = (await import(entry.href)) as typeof present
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
  await add(previous, {})
  t.ok((await savedBytes(peers[0]!)).sent > text.length / 2)
})
