/** Floor for durable jobs: their commits to LMDB alone, in one process, without handlers or messages. */
import { open } from 'lmdb'
import { payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

let next = 0

const commands = {
  /** Stores, takes and finishes jobs in batches. Each step is on disk before the next. Returns jobs a second. */
  async commit(path: string, count: number, batch: number): Promise<number> {
    const table = open({ path, overlappingSync: false, eventTurnBatching: false })
    const begun = now()
    const first = next
    for (let done = 0; done < count; done += batch) {
      const jobs = Array.from({ length: batch }, () => next++)
      await table.transaction(() => {
        for (const n of jobs) {
          table.putSync(['job', n], payload(n))
          table.putSync(['ready', n], n)
        }
      })
      await table.transaction(() => {
        for (const n of jobs) if (table.get(['job', n]) !== undefined) table.removeSync(['ready', n])
        table.putSync(['held'], jobs)
      })
      await table.transaction(() => {
        for (const n of jobs) table.putSync(['job', n], payload(n))
        table.removeSync(['held'])
      })
    }
    const perSecond = ((next - first) / (now() - begun)) * 1_000
    await table.close()
    return perSecond
  },
}

/** Commands for the parent process. */
export type FloorQueueCommands = typeof commands

serve(commands)
