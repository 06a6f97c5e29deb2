import { createRequire } from 'node:module'
import t, { type Test } from 'tap'
import { createDebug } from '../../lib/common/debug.js'

const debug = createRequire(import.meta.url)('debug') as { enable(to: string): void; disable(): string; log(): void }

/** Returns a function that logs one message and returns the number of lines that were actually written. */
function sample(t: Test): () => number {
  const before = debug.disable()
  t.teardown(() => debug.enable(before))
  const [lines, log] = [t.capture(debug, 'log'), createDebug('sample:peer')]
  return () => (log('text'), lines().length)
}

t.test('DEBUG enables loggers by name, even if it changes at runtime', async (t) => {
  const written = sample(t)
  for (const [patterns, count] of Object.entries({ 'sample:*': 1, '': 0, 'a,sample:peer': 1, '*,-*:peer': 0 })) {
    process.env['DEBUG'] = patterns
    t.equal(written(), count, patterns)
  }
})

t.test("the debug package's enable() and disable() affect existing loggers", async (t) => {
  const written = sample(t)
  t.equal(written(), 0)
  debug.enable('sample:*')
  t.equal(written(), 1)
  debug.disable()
  t.equal(written(), 0)
})
