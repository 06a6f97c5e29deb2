/**
 * Loads tap without its async hook. The hook tracks every promise to attribute uncaught errors to a test, which
 * accounts for a fifth of a simulation's run time. Because tests run sequentially, we attribute the error to the
 * running test instead.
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
  // A test that adds its own listener expects the error.
  if (process.listenerCount('uncaughtException') > 1) return
  process.exitCode = 1
  let running: Test = t
  while (running.activeSubtests.size > 0) [running] = [...running.activeSubtests] as [Test]
  running.threw(error)
})
