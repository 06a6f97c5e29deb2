import t from 'tap'
import { enableSelfCheckFromEnv } from '../../lib/common/self-check.js'
import { checks } from '../../lib/common/pure/checks.js'
import { overrideChecks } from '../fixtures/checks.js'

t.test('only TELEPATHINE_CHECKS=1 enables self-check mode', async (t) => {
  overrideChecks(t, false)
  for (const env of [{}, { TELEPATHINE_CHECKS: '0' }]) enableSelfCheckFromEnv(env)
  t.equal(checks.isOn, false)
  enableSelfCheckFromEnv({ TELEPATHINE_CHECKS: '1' })
  t.equal(checks.isOn, true)
})
