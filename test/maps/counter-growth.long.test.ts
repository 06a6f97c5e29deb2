import t from 'tap'
import { Script, scriptFile, entryPointUrl } from '../fixtures/script.js'

t.test('a process that exits before joining still warns about growing shares', async (t) => {
  const path = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    const options = { persistShared: process.argv[2], maxSharedBytes: 1 << 16, logger: console }
    const peer = await new Telepathine(0, [], options).start().ready()
    for (let i = 0; i < 100; i++) peer.counter('views ' + i).add()
    process.exit()`,
  )
  const directory = t.testdir()
  for (const isWarned of [false, false, true]) {
    const job = new Script(t, path, [directory])
    t.equal(await job.ended, 0)
    t.equal(/counter shares use .*await joined\(\)/.test(job.stderr), isWarned)
  }
})
