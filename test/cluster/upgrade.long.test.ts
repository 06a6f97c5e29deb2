import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease } from '../fixtures/release.js'
import { upgradeAndGoBack } from './fixtures/upgrade.js'

t.setTimeout(fileTimeoutMs)

t.test(
  `three peers on release ${previousRelease.version} survive a rolling upgrade and a rollback under load`,
  async (t) => {
    await upgradeAndGoBack(t, { size: 3, victims: [2], tickMs: 100 })
  },
)
