import { readdirSync } from 'node:fs'
import t from 'tap'
import { MessageCountFile } from '../../../lib/netcluster/server/message-count-file.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { on, serve, socketFolder } from '../fixtures/channels.js'
import { isWindows } from '../../fixtures/platform.js'

const options = { skip: isWindows && 'Windows has no message count file' }

t.test(
  'readAndDelete() returns the latest count once, even if the file is still open for writing',
  options,
  async (t) => {
    const folder = await socketFolder(t)
    const written = new MessageCountFile(folder, 'a')
    t.teardown(() => written.close({ isNeeded: true }))
    for (const count of [1, 2 ** 40]) written.write(count)
    t.strictSame(
      [new MessageCountFile(folder, 'a').readAndDelete(), new MessageCountFile(folder, 'a').readAndDelete()],
      [2 ** 40, 0],
    )
  },
)

t.test("warns once if the directory isn't writable", options, async (t) => {
  const tally = new MessageCountFile(`${await socketFolder(t)}/missing`, 'a')
  const warnings = await captureWarnings(() => [1, 2].forEach((count) => tally.write(count)))
  t.match(warnings, { length: 1, 0: /cannot write to socketdir/ })
})

t.test('a server shutdown leaves no count file for an agent that received all its messages', options, async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  one.agent.emit('large', Buffer.alloc(4 << 20))
  await two.before('large')
  t.ok(readdirSync(server.socketdir).some((name) => name.endsWith('.tally')))
  await Promise.all([one.agent.disconnect(), two.agent.disconnect()])
  await server.stop()
  t.strictSame(readdirSync(server.socketdir), [])
})
