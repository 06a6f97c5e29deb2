import t from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { EmbeddedEngine } from '../../../lib/queue/embedded/engine.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'

const tokens = ['a', 'b', 'c']

/** Creates an engine that watches three jobs. Their outcomes are stored, but the engine has not been notified yet. */
async function watching() {
  const table = new MemoryTable()
  const reads = { refreshes: 0, isFailing: false }
  const engine = new EmbeddedEngine(
    {
      table,
      process: 'p',
      clock: systemClock,
      soon: queueMicrotask,
      transaction: async (act) => act(),
      refresh: () => {
        reads.refreshes++
        if (reads.isFailing) throw new Error('as planned')
      },
      notify: () => undefined,
      close: async () => undefined,
    },
    1_000,
  )
  const heard: (string | undefined)[] = []
  const listener = (outcome?: Uint8Array): number => heard.push(outcome && Buffer.from(outcome).toString())
  for (const token of tokens) await engine.watch(token, listener)
  for (const token of tokens) table.put(['job', token], [Buffer.from(token)])
  reads.refreshes = 0
  const announce = async (): Promise<void> => tokens.forEach((token) => engine.onNotice(`out ${token}`))
  return { reads, heard, announce }
}

t.test('refreshes its view of the database only once for a batch of outcome notifications', async (t) => {
  const { reads, heard, announce } = await watching()
  await announce()
  t.strictSame([heard, reads.refreshes], [tokens, 1])
})

t.test('calls outcome listeners with undefined if reading the outcomes fails', async (t) => {
  const { reads, heard, announce } = await watching()
  reads.isFailing = true
  await announce()
  t.strictSame(heard, [undefined, undefined, undefined])
})
