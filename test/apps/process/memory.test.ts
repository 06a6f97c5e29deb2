import t from 'tap'
import { MemoryMonitor, maxResidentMB } from '../../../lib/apps/process/memory.js'
import { clock } from '../fixtures/clock.js'

t.test('reports once that a process exceeds its memory limit', { skip: process.platform !== 'linux' }, async (t) => {
  t.equal(maxResidentMB(512), 1_088)
  const reports: string[] = []
  await new Promise<void>((resolve) => {
    const watch = new MemoryMonitor(clock, process.pid, -31, (why) => (reports.push(why), resolve()))
    t.teardown(() => watch.stop())
    const alive = setTimeout(resolve, 20_000)
    t.teardown(() => clearTimeout(alive))
  })
  t.match(reports, [/^its memory must be at most 2 MiB with memoryMB -31, got \d+ MiB$/])
})
