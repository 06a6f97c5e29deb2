import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { portOf } from '../../../lib/peer/port.js'
import { Disks } from '../fixtures/persistent.js'

t.test("restarts cause a warning long before the limit, and the guide's recipe ends it", async (t) => {
  const disks = new Disks(t)
  const run = (act: (peer: Telepathine) => unknown) => disks.run(act, 'a', { maxSharedBytes: 1 << 16 })
  let runs = 0
  for (; disks.warnings.length === 0; runs++) {
    await run((peer) => 'abcdefgh'.split('').map((name) => peer.counter(name).add()))
  }
  t.equal(runs, 16, 'the limit allows about 66')
  t.match(disks.warnings, [/counter shares use about \d+ of the 65536 bytes .*collapse the counters/])
  await run(async (peer) => {
    for (const name of peer.counterNames()) {
      const counter = peer.counter(name)
      const total = counter.value
      if (counter.delete()) counter.add(total)
      await peer.flushShared()
    }
    t.equal(portOf(peer).problems.warnings.get('ERR_TOO_LARGE'), 1, 'no tombstone is evicted')
  })
  disks.warnings.length = 0
  t.strictSame([await run(() => {}), disks.warnings], [{ c: runs }, []])
})
