import t from 'tap'
import { formatFaultTable, type FaultResults } from '../../../simulation/report/fault-table.js'

t.test('prints an aligned row per fault, with "no" or "never" for missing times', async (t) => {
  const deaf: FaultResults = {
    fault: 'deaf',
    droppedMs: 3_412.5,
    droppedBy: 9,
    flaps: 2,
    writeMaxMs: 30_000,
    falseDeaths: 1,
    falseDeathsAtSick: 8,
    plain: { calls: 1_200, failed: 3 },
    keyed: { calls: 1_200, failed: 100 },
    convergedMs: 400,
  }
  t.strictSame(formatFaultTable([deaf, { ...deaf, fault: 'loss-in', droppedMs: null, convergedMs: null }]), [
    '         sick peer           false deaths  failed calls  failed calls  slowest  healed',
    'fault    dropped      flaps  healthy/sick  without key   with key      write    after',
    'deaf     3.4 s, by 9  2      1 / 8         3 of 1,200    100 of 1,200  30.0 s   0.4 s',
    'loss-in  no           2      1 / 8         3 of 1,200    100 of 1,200  30.0 s   never',
  ])
})
