import { PassThrough } from 'node:stream'
import t from 'tap'
import { runShell } from '../../../lib/cli/nanite/shell.js'
import { Mapper } from '../../../lib/nanite/index.js'
import { Telepathine } from '../../../lib/telepathine.js'

t.test("the shell's globals are still defined after .clear", async (t) => {
  await using peer = await new Telepathine(0).start().ready()
  await using mapper = new Mapper(peer)
  const [input, output] = [new PassThrough(), new PassThrough()]
  input.end('.clear\np(typeof Nanite.request)\n')
  await runShell(mapper, { input, output, isTerminal: false, history: '' })
  t.match(String(output.read()), /'function'/)
})
