/** These tests change the working directory, so they can't share a process with the quick tests. */
import { existsSync, mkdirSync, realpathSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import t, { type Test } from 'tap'
import { AppHost } from '../../../lib/apps/index.js'
import { FileInput, FileOutput, FileSync } from '../../../lib/files/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Agent } from '../../../lib/nanite/index.js'
import { NCAgent, NCServer } from '../../../lib/netcluster/index.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { projectRoot } from '../../fixtures/script.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'

t.setTimeout(fileTimeoutMs)

async function enterNewDirectory(t: Test): Promise<string> {
  const directory = realpathSync(await socketFolder(t))
  process.chdir(directory)
  process.env['XDG_STATE_HOME'] = join(directory, 'state')
  t.teardown(() => process.chdir(projectRoot))
  return directory
}

async function use(layer: { ready(): Promise<unknown>; close(): unknown }): Promise<void> {
  await layer.ready()
  await layer.close()
}

const settings: Record<string, (path: string, peer: Telepathine) => unknown> = {
  'option persistShared': async (persistShared) =>
    (await new Telepathine(0, [], { persistShared }).start().ready()).stop(),
  'queue url': async (path) => (await openQueue(`file:${path}`)).close(),
  'queue backup': async (path) => {
    await using queue = await openQueue('file:queue')
    await queue.backup(path)
  },
  'AppHost option apps': (apps, peer) => new AppHost(peer, { apps }),
  'AppHost option data': (data, peer) => new AppHost(peer, { data }),
  FileInput: (path, peer) => use(new FileInput(peer, path)),
  FileOutput: (path, peer) => use(new FileOutput(peer, path)),
  FileSync: (path, peer) => use(new FileSync(peer, path)),
  'option stateDirectory': (stateDirectory, peer) => use(new FileSync(peer, 'files', { stateDirectory })),
  XDG_STATE_HOME: (path, peer) => {
    process.env['XDG_STATE_HOME'] = path
    return use(new FileSync(peer, 'files'))
  },
  'option file_root': (path, peer) => new Agent(peer, { file_root: path }),
  'option socketdir of an agent': (socketdir) => new NCAgent({ socketdir }),
  'option socketdir of a server': async (socketdir) => {
    const server = new NCServer()
    server.config = { socketdir, connecttonet: false, channels: { control: {} } }
    await server.start()
    await server.stop()
  },
}

for (const [name, open] of Object.entries(settings)) {
  t.test(`${name} causes one process warning for a suspicious path, and none for a normal path`, async (t) => {
    await enterNewDirectory(t)
    for (const path of ['"/x"', 'x\r', 'file:x', "kid's x"]) {
      mkdirSync(path, { recursive: true, mode: 0o700 })
      const peer = await new Telepathine(0).start().ready()
      const warnings = await captureWarnings(() => open(path, peer))
      await peer.stop({ grace: 1_000 })
      if (path === "kid's x") t.same(warnings, [])
      else {
        t.equal(warnings.length, 1, JSON.stringify(path))
        t.match(warnings[0], `${name.replace(/ of .*/, '')} treats the `)
        t.match(warnings[0], JSON.stringify(resolve(path)))
      }
    }
  })
}

t.test('file URLs with unusual names cause no warning', async (t) => {
  const url = pathToFileURL(join(await enterNewDirectory(t), '"x"'))
  const peer = await new Telepathine(0).start().ready()
  const warnings = await captureWarnings(async () => {
    await use(new FileOutput(peer, url as never))
    await (await openQueue(url.href)).close()
  })
  await peer.stop()
  t.same(warnings, [])
})

t.test('persistShared is resolved when the peer is created, and is used even if it looks suspicious', async (t) => {
  const first = await enterNewDirectory(t)
  const lines = { warn: [] as string[], info: [] as string[] }
  const logger = { warn: (line: string) => lines.warn.push(line), info: (line: string) => lines.info.push(line) }
  const peer = new Telepathine(0, [], { persistShared: 'x\r', logger })
  process.chdir(await socketFolder(t))
  await captureWarnings(() => peer.start().ready())
  await peer.stop()
  const own = lines.warn.filter((line) => line.includes('persistShared'))
  t.match(own, [JSON.stringify(join(first, 'x\r'))])
  t.equal(own.length, 1)
  t.same(lines.info, [`telepathine ${peer.name}: saving shared data in ${join(first, 'x')}\\u000d`])
  t.ok(existsSync(join(first, 'x\r')))
})
