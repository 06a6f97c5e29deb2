import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { mixedClusterReleases } from '../fixtures/release.js'
import { upgradeAndGoBack } from './fixtures/upgrade.js'

t.setTimeout(fileTimeoutMs)

for (const release of mixedClusterReleases) {
  t.test(`three peers on release ${release.version} survive a rolling upgrade and a rollback under load`, async (t) => {
    await upgradeAndGoBack(t, release, { size: 3, victims: [2], tickMs: 100 })
  })
}
