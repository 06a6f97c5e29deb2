import t from 'tap'
import { releases } from '../fixtures/release.js'
import { upgradeAndGoBack } from './fixtures/upgrade.js'

// The test starts about forty processes for each release.
t.setTimeout(releases.length * 600_000)

for (const release of releases) {
  t.test(`twelve peers on release ${release.version} survive a rolling upgrade and a rollback`, async (t) => {
    // With a shorter tick interval, twelve peers would use most of two cores and starve concurrent tests.
    await upgradeAndGoBack(t, release, { size: 12, victims: [4, 9], tickMs: 250 })
  })
}
