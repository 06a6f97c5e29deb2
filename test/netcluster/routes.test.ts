import t from 'tap'
import { buildRoutes } from '../../lib/netcluster/routes.js'

function routes(patterns: Record<string, false | string>): Record<string, readonly string[]> {
  const channels = Object.entries(patterns).map(
    ([name, propagatetochannels]) =>
      [name, { propagatetochannels, propagatetonet: false, dumptoconsole: false }] as const,
  )
  return Object.fromEntries(buildRoutes(new Map(channels)))
}

t.test('each channel receives its own messages exactly once', async (t) => {
  t.strictSame(routes({ control: false, A: '.*', B: false }), { control: ['control'], A: ['A', 'B'], B: ['B'] })
})

t.test('a propagatetochannels pattern can match part of a channel name', async (t) => {
  t.strictSame(routes({ control: false, A: 'B', BB: '^B$', B: false })['A'], ['A', 'BB', 'B'])
  t.strictSame(routes({ control: false, A: '^B$', BB: false, B: false })['A'], ['A', 'B'])
})

t.test('forwards to the control channel only if the pattern contains the word control', async (t) => {
  for (const pattern of ['.*', 'c', 'contro', '^c.*l$', '^.{7}$']) {
    t.strictSame(routes({ control: false, A: pattern })['A'], ['A'], pattern)
  }
  for (const pattern of ['control', '^(B|control)$']) {
    t.strictSame(routes({ control: false, A: pattern })['A'], ['A', 'control'], pattern)
  }
})
