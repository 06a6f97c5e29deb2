import t from 'tap'
import { isSuccess } from '../../lib/queue/predecessors.js'
import { encodeOutcome } from '../../lib/work/jobs/job.js'
import { recordOf } from '../../lib/work/wire/error-record.js'

t.test('an engine tells a result from a failure as the dispatcher encodes them', async (t) => {
  const common = { peer: 'p', attempt: 1 }
  const result = { form: 0, bytes: new Uint8Array(100_000), blob: undefined } as const
  t.equal(isSuccess(encodeOutcome({ ...common, isDone: true, result })), true)
  for (const record of [undefined, recordOf(new Error('no'), true)]) {
    t.equal(isSuccess(encodeOutcome({ ...common, isDone: false, code: 'ERR_HANDLER', message: '', record })), false)
  }
})
