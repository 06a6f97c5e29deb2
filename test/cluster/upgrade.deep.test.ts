import t from 'tap'
import { previousRelease } from '../fixtures/release.js'
import { upgradeAndGoBack } from './fixtures/upgrade.js'

// The test starts about forty processes.
t.setTimeout(600_000)

t.test(`twelve peers on release ${previousRelease.version} survive a rolling upgrade and a rollback`, async (t) => {
  // With a shorter tick interval, twelve peers would use most of two cores and starve concurrent tests.
  await upgradeAndGoBack(t, { size: 12, victims: [4, 9], tickMs: 250 })
})
