import t from 'tap'
import { decodeValue, encodeValue, toOwnedBytes } from '../../lib/common/codec/values.js'
import { requireCapability } from '../../lib/queue/capabilities.js'
import { openQueue } from '../../lib/work/index.js'

t.test('stores pauses and rate limits in format 1, and rejects newer formats', async (t) => {
  await using queue = await openQueue('memory:')
  const [control, records] = [
    requireCapability(queue.engine, 'control', ''),
    requireCapability(queue.engine, 'records', ''),
  ]
  const stored = async (name: string): Promise<unknown> => decodeValue((await records.get(name))?.bytes as Uint8Array)
  for (const name of ['a', 'ü']) await control.setRule(name, { isPaused: true })
  await control.setRule('b', { perSecond: 0.5 })
  t.strictSame(
    [await stored('\0pauses'), await stored('\0limits')],
    [
      [1, 'a', 'ü'],
      [1, ['b', 0.5]],
    ],
  )
  const { revision = 0 } = (await records.get('\0pauses')) ?? {}
  await records.replace({ name: '\0pauses', revision, bytes: toOwnedBytes(encodeValue([2], 100)) }, [])
  await t.rejects(control.rules(), { code: 'ERR_QUEUE', message: /a later release .* stored the pauses/ })
})
