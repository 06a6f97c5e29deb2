/**
 * Loads tap without its async hook. The hook follows each promise to find the test of an uncaught error, which takes a
 * fifth of the time of a simulation. Tests run one after the other, so the error goes to the running test instead.
 */
import hooks from 'node:async_hooks'
import { syncBuiltinESMExports } from 'node:module'
import type { Test } from 'tap'

const { createHook } = hooks
hooks.createHook = () => createHook({})
syncBuiltinESMExports()
export const { t } = await import('tap')
hooks.createHook = createHook
syncBuiltinESMExports()

process.on('uncaughtException', (error) => {
  // A test that listens expects the error.
  if (process.listenerCount('uncaughtException') > 1) return
  process.exitCode = 1
  let running: Test = t
  while (running.activeSubtests.size > 0) [running] = [...running.activeSubtests] as [Test]
  running.threw(error)
})
