import t from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import { resolveFileConfig } from '../../lib/files/options.js'
import { emptyFolder } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

for (const Kind of [FileInput, FileOutput, FileSync]) {
  t.test(`${Kind.name} rejects options that aren't an object`, async (t) => {
    const [{ peer }, path] = [new Peers().add('a'), await emptyFolder(t)]
    for (const options of ['public:', 5, true, [], Promise.resolve({}), () => undefined])
      t.throws(() => new Kind(peer, path, options as never), {
        code: 'ERR_OPTION',
        message: /^options must be an object/,
      })
  })
}

t.test('FileSync rejects wrong times, and a source that it would ignore', async (t) => {
  const cases = [
    [{ settleMS: Date.now() }, /^option settleMS must be an integer from 0 to 86400000/],
    [{ settleMS: '200' }, /^option settleMS must be/],
    [{ rememberDeletedMS: Date.now() }, /^option rememberDeletedMS .* which looks like a timestamp/],
    [{ rememberDeletedMS: new Date() }, /^option rememberDeletedMS must be/],
    [{ source: 'site' }, /^option source has no effect for a FileSync/],
  ] as const
  for (const [options, message] of cases)
    t.throws(() => resolveFileConfig('FileSync', 'x', options), { code: 'ERR_OPTION', message })
})

t.test('null selects the default', async (t) => {
  const defaults = resolveFileConfig('FileSync', 'x', null)
  for (const options of [{ trash: null, settleMS: null, source: null }, { trash: { maxAgeMS: null } }])
    t.strictSame(resolveFileConfig('FileSync', 'x', options), defaults)
})

t.test('close() works as a signal listener', async (t) => {
  const input = await new FileInput(new Peers().add('a').peer, await emptyFolder(t)).ready()
  const close: (...args: unknown[]) => Promise<void> = input.close.bind(input)
  await close('SIGTERM', 15)
  t.ok(input.closed)
})
