/** Runs scenarios.ts in a sandbox. `KUBERNETES_SCENARIOS` selects scenarios with a regular expression. */
import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { releasedPackage } from '../fixtures/release.js'
import { projectRoot, loaderFlags } from '../fixtures/script.js'
import { testEnv } from '../runner/suites.js'
import { missingPrerequisite, sandboxed } from './fixtures/sandbox.js'

const missing = missingPrerequisite()
const skip = missing !== undefined && `LEFT OUT: ${missing}; run .ci/deep kubernetes as root`

t.setTimeout(fileTimeoutMs)
t.test('the documented manifests handle rollouts, outages and scaling', { skip, timeout: fileTimeoutMs }, async (t) => {
  const logs = join(projectRoot, '.tap/logs/kubernetes')
  rmSync(logs, { recursive: true, force: true })
  mkdirSync(logs, { recursive: true })
  const release = await releasedPackage()
  const pattern = process.env['KUBERNETES_SCENARIOS'] ?? ''
  const [command, ...args] = sandboxed(
    [process.execPath, ...loaderFlags, join(import.meta.dirname, 'scenarios.ts'), logs, release, pattern],
    { ...testEnv, TAP_TIMEOUT: String(fileTimeoutMs / 1_000) },
  )
  await t.spawn(command, args, { timeout: fileTimeoutMs }, 'on Kubernetes')
})
