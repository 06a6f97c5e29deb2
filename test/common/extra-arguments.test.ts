import { EventEmitter } from 'node:events'
import t from 'tap'
import { checkNoExtraArguments } from '../../lib/common/extra-arguments.js'

t.test('accepts the arguments that signals, array methods, promises and hooks pass to a callback', async (t) => {
  for (const extra of [
    [],
    [undefined],
    [null],
    ['SIGTERM', 15],
    [new Event('abort')],
    ['item', 0, ['item']],
    [false],
    [true],
    [{}],
    [new Error('failed')],
    [new EventEmitter()],
  ])
    t.doesNotThrow(() => checkNoExtraArguments('close()', extra, 0))
})

t.test("rejects any other argument, and doesn't quote a possible secret", async (t) => {
  for (const [extra, shown] of [
    [0, '0'],
    [{ a: 1 }, 'an object'],
    [AbortSignal.abort(), 'an instance of AbortSignal'],
    ['s'.repeat(32), 'a string of 32 characters'],
  ] as const) {
    const message = new RegExp(`^close\\(\\) got an extra argument, ${shown}: remove it`)
    t.throws(() => checkNoExtraArguments('close()', [extra], 0), { code: 'ERR_OPTION', message })
  }
})
