import { stub } from 'sinon'
import t from 'tap'
import { DispatchCheck } from '../../../simulation/checks/dispatch.js'
import { dispatch } from '../../../simulation/scenarios/dispatch.js'
import { defaultSettings } from '../fixtures/settings.js'

t.test('the time of a violation is measured from the start of the simulation', async (t) => {
  // Without a record of the calls, the check reports every execution.
  const recordCall = stub(DispatchCheck.prototype, 'recordCall')
  t.teardown(() => recordCall.restore())
  const { violations, virtualMs } = await dispatch.run({ ...defaultSettings, peers: 3, steps: 20 }, () => {})
  t.not(violations.length, 0)
  t.strictSame(
    violations.filter(({ atMs }) => atMs < 0 || atMs > virtualMs),
    [],
  )
})
