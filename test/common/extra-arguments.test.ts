import t from 'tap'
import { checkNoExtraArguments } from '../../lib/common/extra-arguments.js'

t.test('accepts the arguments that signals and array methods pass to a callback', async (t) => {
  for (const extra of [[], [undefined], [null], ['SIGTERM', 15], [new Event('abort')], [0, ['item']]])
    t.doesNotThrow(() => checkNoExtraArguments('close()', extra))
})

t.test("rejects any other argument, and doesn't quote a possible secret", async (t) => {
  for (const [extra, shown] of [
    [0, '0'],
    [false, 'false'],
    [{}, 'an object'],
    ['s'.repeat(32), 'a string of 32 characters'],
  ] as const) {
    const message = `close() got an extra argument, ${shown}: remove it`
    t.throws(() => checkNoExtraArguments('close()', [extra]), { code: 'ERR_OPTION', message })
  }
})
