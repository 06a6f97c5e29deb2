import t from 'tap'
import type { Handler, ServeOptions } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Crew } from '../fixtures/crew.js'

/** Serves `mail` on one peer, and collects that peer's `error` events. */
async function serving(handler: (crew: Crew) => Handler, options: ServeOptions = {}) {
  const crew = await Crew.of(2)
  const errors: Error[] = []
  crew.peer(1).on('error', (error) => errors.push(error))
  const withdraw = crew.work(1).serve('mail', handler(crew), options)
  await crew.sim.run(100)
  const push = (timeout?: number) => crew.value(crew.work(0).push('mail', 1, { timeout }))
  return { crew, errors, withdraw, push }
}

t.test('each push whose handler throws emits error, with the thrown error as its cause', async (t) => {
  const thrown = new Error('no such address')
  const { crew, errors, push } = await serving(() => () => Promise.reject(thrown))
  const warnings = await captureWarnings(async () => {
    for (let i = 0; i < 3; i++) await push()
    await crew.error(crew.work(0).request('mail'))
    await crew.sim.run(20_000)
  })
  t.strictSame([errors.length, warnings], [3, []])
  t.match(errors[0], { code: 'ERR_HANDLER', message: /"mail" threw for a push from .*: no such address$/ })
  t.equal(errors[0]?.cause, thrown)
})

t.test('without an error listener, a push whose handler throws prints a warning', async (t) => {
  const { crew, push } = await serving(() => () => Promise.reject(new Error('no such address')))
  crew.peer(1).removeAllListeners('error')
  const warnings = await captureWarnings(() => push().then(() => crew.sim.run(100)))
  t.match(warnings, [/"mail" threw for a push from .*: no such address/])
})

t.test('a push with invalid input emits ERR_VALUE', async (t) => {
  const validate = () => ({ issues: [{ message: 'not an address' }] })
  const input = { '~standard': { version: 1, vendor: 'test', validate } } as const
  const { crew, errors, push } = await serving(() => () => undefined, { input })
  await push()
  await crew.sim.run(100)
  t.match(errors, { length: 1, 0: { code: 'ERR_VALUE', message: /not an address/ } })
})

t.test('a push that never runs emits error, but one that finishes after its timeout does not', async (t) => {
  const { crew, errors, push, withdraw } = await serving((crew) => () => crew.sleep(1, 2_000), { concurrency: 1 })
  await captureWarnings(async () => {
    for (let i = 0; i < 2; i++) await push(500)
    await crew.sim.run(3_000)
    for (let i = 0; i < 2; i++) await push()
    await crew.value(withdraw({ grace: 0 }))
    await crew.sim.run(3_000)
  })
  const message = /^a push of "mail" from .* was dropped before it ran/
  t.match(errors, { length: 2, 0: { code: 'ERR_TIMEOUT', message }, 1: { code: 'ERR_STOPPED', message } })
})

t.test('a push whose handler throws because of its timeout emits error', async (t) => {
  const { crew, errors, push } = await serving((crew) => async (_, { signal }) => {
    await crew.sleep(1, 1_000)
    signal.throwIfAborted()
  })
  await captureWarnings(() => push(500).then(() => crew.sim.run(2_000)))
  t.match(errors, { length: 1, 0: { code: 'ERR_HANDLER', cause: { code: 'ERR_TIMEOUT' } } })
})

t.test('a push succeeds even if its discarded result could not be sent', async (t) => {
  const response: Record<string, unknown> = {}
  response.request = { response }
  const { crew, errors, push } = await serving(() => () => response)
  await push()
  await crew.value(crew.work(0).push('mail', 1, { key: 'k' }))
  await crew.sim.run(100)
  t.strictSame(errors, [])
  t.match(await crew.error(crew.work(0).request('mail', 1, { key: 'k' })), { code: 'ERR_HANDLER', message: /circular/ })
})

t.test('a push that expires during the grace period emits error, because stop() resolves', async (t) => {
  const { crew, errors, push } = await serving((crew) => () => crew.sleep(0, 2_000), { concurrency: 1 })
  await captureWarnings(async () => {
    await push()
    await push(500)
    await crew.value(crew.peer(1).stop({ grace: 5_000 }))
  })
  t.match(errors, { length: 1, 0: { code: 'ERR_TIMEOUT', message: /dropped before it ran/ } })
})

t.test('stop() reports the pushes that it drops by rejecting, and not by an event', async (t) => {
  const { crew, errors, push } = await serving((crew) => () => crew.sleep(0, 2_000), { concurrency: 1 })
  await captureWarnings(async () => {
    for (let i = 0; i < 2; i++) await push()
    t.match(await crew.error(crew.peer(1).stop({ grace: 0 })), { message: /lost an accepted push/ })
  })
  t.strictSame(errors, [])
})
