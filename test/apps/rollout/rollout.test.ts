import t from 'tap'
import { getRolloutStep } from '../../../lib/apps/rollout/rollout.js'
import type { Standing } from '../../../lib/apps/rollout/app-state.js'

const order = '0'.repeat(16)
const at = (state: Standing['state'], more: Partial<Standing> = {}): Standing => {
  return { state, order, version: undefined, holds: undefined, error: undefined, tried: false, ...more }
}
const chosen = ['a', 'b', 'c']
const turn = (me: string, standings: Record<string, Standing> = {}) =>
  getRolloutStep(me, order, chosen, (peer) => standings[peer])

t.test('one peer tries a version first, and the others wait until it runs there', async (t) => {
  t.strictSame(turn('a'), { kind: 'first' })
  t.strictSame(turn('b'), { kind: 'wait' })
  for (const state of ['fetching', 'ready', 'starting', 'waiting', 'stopped'] as const) {
    t.strictSame(turn('c', { a: at(state) }), { kind: 'wait' }, state)
  }
  t.strictSame(turn('c', { a: at('running') }), { kind: 'next' })
  t.strictSame(turn('c', { a: at('running', { order: 'another' }) }), { kind: 'wait' }, 'of another order')
})

t.test('no other peer starts a version that failed on the first one', async (t) => {
  const failed = at('failed', { tried: true, error: 'SyntaxError' })
  t.strictSame(turn('b', { a: failed }), { kind: 'never', peer: 'a', error: 'SyntaxError' })
  t.strictSame(turn('b', { a: failed, c: at('running') }), { kind: 'next' }, 'unless it runs elsewhere all the same')
  t.strictSame(turn('a', { a: failed }), { kind: 'first' }, 'it may try again itself')
})

t.test('the next peer tries a version if the first peer fails before it can start that version', async (t) => {
  const unable = at('failed', { error: 'takes no code' })
  t.strictSame(turn('b', { a: unable }), { kind: 'first' })
  t.strictSame(turn('c', { a: unable }), { kind: 'wait' })
  t.strictSame(turn('c', { a: unable, b: at('failed', { tried: true }) }), {
    kind: 'never',
    peer: 'b',
    error: 'unknown error',
  })
})

t.test('a peer starts a version without waiting if it is already running on another peer', async (t) => {
  t.strictSame(turn('a', { b: at('running') }), { kind: 'next' })
})
