/** Tests that no layer hides a failed start from the application. */
import t, { type Test } from 'tap'
import { Telepathine } from '../lib/index.js'
import { fileTimeoutMs } from './fixtures/limits.js'
import { entryPointUrl, Script, scriptFile } from './fixtures/script.js'

t.setTimeout(fileTimeoutMs)

/** Runs `code` on a peer whose port is in use, and returns the exit code and whether the process printed that. */
async function run(t: Test, entry: Parameters<typeof entryPointUrl>[0], code: string): Promise<unknown[]> {
  await using holder = await new Telepathine(0).start().ready()
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import * as lib from '${entryPointUrl(entry)}'
    const dir = import.meta.dirname + '/files'
    const ignore = () => {}
    const peer = new Telepathine(${holder.port}).start()
    ${code}`,
  )
  const script = new Script(t, file)
  return [await script.ended, /EADDRINUSE/.test(script.stderr)]
}

const sync = `new lib.FileSync(peer, dir, { stateDirectory: dir + '-state' })`

for (const [entry, code] of [
  ['telepathine/files', sync],
  ['telepathine/files', `${sync}.ready()`],
  ['telepathine/files', `new lib.FileInput(peer, dir)`],
  ['telepathine/files', `new lib.FileOutput(peer, dir, { stateDirectory: dir + '-state' })`],
  ['telepathine/work', `new lib.Dispatcher(peer).serve('a', ignore)`],
  ['telepathine/pubsub', `lib.pubsub(peer)`],
  ['telepathine/nanite', `new lib.Agent(peer); new lib.Mapper(peer)`],
  ['telepathine/socket.io', `lib.createAdapter(peer)`],
] as const) {
  t.test(`an unhandled failed start exits with 1 after ${code}`, async (t) => {
    t.strictSame(await run(t, entry, code), [1, true])
  })
}

for (const handler of [
  `peer.ready().catch(ignore)`,
  `peer.joined().catch(ignore)`,
  `peer.on('error', ignore)`,
  `sync.ready().catch(ignore)`,
  `sync.once('error', ignore)`,
]) {
  t.test(`${handler} handles the failed start of a peer with a FileSync`, async (t) => {
    t.match(await run(t, 'telepathine/files', `const sync = ${sync}; ${handler}`), [0])
  })
}

for (const handler of ['peer.ready().catch(ignore)', 'sync.ready().catch(ignore)']) {
  t.test(`${handler} can follow the failed start of a peer with a FileSync`, async (t) => {
    const code = `const sync = ${sync}; process.once('warning', () => ${handler})`
    t.strictSame(await run(t, 'telepathine/files', code), [0, true])
  })
}

t.test('a failed restart crashes the process, although a FileSync awaited the first start', async (t) => {
  const code = `await peer.ready().catch(ignore)
    const other = new Telepathine(0)
    await ${sync.replace('peer', 'other.start()')}.ready()
    await other.stop()
    await new Telepathine(other.port).start().ready()
    other.start()`
  t.strictSame(await run(t, 'telepathine/files', code), [1, true])
})
