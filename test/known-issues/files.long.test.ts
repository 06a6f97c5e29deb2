import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { emptyFolder } from '../files/fixtures/disk.js'
import { entryPointUrl, Script, scriptFile } from '../fixtures/script.js'

const program = `
import { Telepathine } from '${entryPointUrl('telepathine')}'
import * as files from '${entryPointUrl('telepathine/files')}'

const [port, folder, layer, awaited] = process.argv.slice(2)
const peer = new Telepathine(Number(port)).start()
if (layer) new files[layer](peer, folder)
if (awaited) await peer[awaited]()
`

t.test('known issue: Exit code 0 after a failed start', async (t) => {
  const holder = await new Telepathine(0).start().ready()
  t.teardown(() => holder.stop())
  const path = await scriptFile(t, program)
  const run = async (...args: string[]) => {
    const script = new Script(t, path, [String(holder.port), await emptyFolder(t), ...args])
    const code = await script.ended
    return { code, printsError: /EADDRINUSE|in use/.test(script.stderr) }
  }
  const failure = { code: 1, printsError: true }

  t.strictSame(await run(), failure, 'without file sharing, a port that is in use fails the process')
  for (const layer of ['FileSync', 'FileInput', 'FileOutput']) {
    t.strictSame(await run(layer), { code: 0, printsError: true }, `with a ${layer}, it only causes a warning`)
    t.strictSame(await run(layer, 'ready'), failure, 'awaiting ready() fails the process')
  }
  t.strictSame(await run('FileSync', 'joined'), failure, 'so does awaiting joined()')
})
