import t from 'tap'
import { defineEntity } from '../../lib/entities/index.js'

const methods = { get: () => 1 }

t.test('defineEntity() rejects an invalid definition with a descriptive error', async (t) => {
  const cases: [object, RegExp][] = [
    [{}, /^option methods must be a plain object with at least one function, got undefined/],
    [{ methods: { get: 1 } }, /^option methods.get must be a function, got 1/],
    [
      { methods: Object.fromEntries([[['th', 'en'].join(''), () => 1]]) },
      /must not be named then or toJSON, got "then"/,
    ],
    [{ methods: { async *feed() {} } }, /got a generator/],
    [{ methods, state: {} }, /^option state must be a function, got an object/],
    [{ methods, version: 2 }, /^option migrate must be a function that converts earlier states to version 2/],
    [{ methods, idleMS: -1 }, /^option idleMS must be a non-negative duration/],
    [{ methods, onOpen() {} }, /^unknown option onOpen: the nearest known is open/],
  ]
  for (const [definition, message] of cases) {
    t.throws(() => defineEntity('room', definition as never), { code: 'ERR_OPTION', message })
  }
  t.throws(() => defineEntity('a/b', { methods }), { code: 'ERR_KEY', message: /got "a\/b"/ })
})
