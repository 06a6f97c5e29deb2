import t from 'tap'
import { fileMs } from '../fixtures/limits.js'
import { besideReleases } from '../fixtures/release.js'
import { upgradeAndGoBack } from './fixtures/upgrade.js'

t.setTimeout(fileMs)

for (const release of besideReleases) {
  t.test(`three ${release.version} peers survive a rolling upgrade and a rollback under load`, async (t) => {
    await upgradeAndGoBack(t, release, { size: 3, victims: [2], tickMs: 100 })
  })
}
