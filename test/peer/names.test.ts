import fc from 'fast-check'
import t from 'tap'
import { isSystemName, storedKey, systemKey, fromSystemKey, userKey } from '../../lib/peer/names.js'
import { assertProperty } from '../fixtures/holds.js'

t.test('every user key round-trips and is never mistaken for a system key', async (t) => {
  const key = fc.oneof(
    fc.string({ minLength: 1 }),
    fc.string().map((rest) => `\0${rest}`),
  )
  assertProperty(fc.property(key, (text) => userKey(storedKey(text)) === text))
  t.equal(storedKey('plain'), 'plain')
})

t.test('system keys round-trip and are never mistaken for user keys', async (t) => {
  for (const name of ['wl', 'wsjob', 'x']) {
    t.equal(userKey(systemKey(name)), undefined)
    t.equal(fromSystemKey(systemKey(name)), name)
    t.ok(isSystemName(systemKey(name)))
    t.notOk(isSystemName(name))
  }
})
