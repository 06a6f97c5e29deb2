/** These tests change the working directory, so they can't share a process with the quick tests. */
import { existsSync, mkdirSync, readdirSync, realpathSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t, { type Test } from 'tap'
import { AppHost } from '../../../lib/apps/index.js'
import { FileInput, FileOutput, FileSync } from '../../../lib/files/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Agent } from '../../../lib/nanite/index.js'
import { NCAgent, NCServer } from '../../../lib/netcluster/index.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { isWindows } from '../../fixtures/platform.js'
import { commitOf, releasedPackage } from '../../fixtures/release.js'
import { projectRoot, Script } from '../../fixtures/script.js'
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

async function runPeer(peer: Telepathine): Promise<void> {
  await (await peer.start().ready()).stop()
}

/** Each function that isn't `async` must throw synchronously. */
const settings: Record<string, (path: string, peer: Telepathine) => unknown> = {
  persistShared: (persistShared) => runPeer(new Telepathine(0, [], { persistShared })),
  snapshot: (snapshot) => runPeer(new Telepathine(0, [], { snapshot })),
  'queue url': async (path) => (await openQueue(`file:${path}`)).close(),
  'queue backup': async (path) => {
    await using queue = await openQueue('file:state')
    await queue.backup(path)
  },
  apps: (apps, peer) => new AppHost(peer, { apps }),
  data: (data, peer) => new AppHost(peer, { data }),
  FileInput: (path, peer) => {
    if (path.endsWith('/')) mkdirSync(path, { recursive: true })
    return use(new FileInput(peer, path))
  },
  FileOutput: (path, peer) => use(new FileOutput(peer, path)),
  FileSync: (path, peer) => use(new FileSync(peer, path)),
  stateDirectory: (stateDirectory, peer) => use(new FileSync(peer, 'files', { stateDirectory })),
  XDG_STATE_HOME: (path, peer) => {
    process.env['XDG_STATE_HOME'] = path
    return use(new FileOutput(peer, 'files'))
  },
  'file_?root': (path, peer) => new Agent(peer, { file_root: path }),
  'socketdir|agent': (socketdir) => new NCAgent({ socketdir }),
  'socketdir|server': async (socketdir) => {
    const server = new NCServer()
    server.config = { socketdir, connecttonet: false, channels: { control: {} } }
    await server.start()
    await server.stop()
  },
}

const posixOnly = { skip: isWindows && "Windows doesn't allow these names" }

for (const [name, open] of Object.entries(settings)) {
  t.test(`${name} rejects a mistaken path before creating anything`, posixOnly, async (t) => {
    await enterNewDirectory(t)
    await using peer = await new Telepathine(0).start().ready()
    const expected = { code: 'ERR_OPTION', message: new RegExp(`(${name}).* must be a path without`, 'i') }
    for (const path of ['"x"', 'x\r', ' x', '~/x', 'file:x']) {
      if (open.constructor === Function) t.throws(() => open(path, peer), expected)
      else await t.rejects(open(path, peer) as Promise<unknown>, expected)
    }
    t.same(
      readdirSync('.').filter((entry) => entry !== 'state'),
      [],
    )
    await open('./"x"\r/', peer)
  })
}

t.test('a file URL can have any name', posixOnly, async (t) => {
  const url = pathToFileURL(join(await enterNewDirectory(t), '"x"'))
  await using peer = await new Telepathine(0).start().ready()
  await use(new FileOutput(peer, url as never))
  await (await openQueue(url.href)).close()
  t.ok(existsSync('"x"/data.mdb'))
})

/** Runs the CLI in the current working directory. */
function startCLI(t: Test, args: readonly string[]): Script {
  const main = join(projectRoot, 'lib/cli/main.ts')
  return new Script(t, main, args, {}, ['sh', '-c', 'cd "$0" && exec "$@"', process.cwd()])
}

for (const name of ['"/x"', "'x'", ' x', 'x ', '~', '~/x', 'file:x', 'x\r', 'x\n', 'x\ty', 'x\r/y', '/"x"', '/x\r']) {
  t.test(`data that 1.9.0 stored under ${JSON.stringify(name)} opens in literal form`, posixOnly, async (t) => {
    const release = await releasedPackage(commitOf('1.9.0'))
    const load = (path: string): Promise<unknown> => import(pathToFileURL(join(release, 'dist/lib', path)).href)
    const old = {
      ...((await load('index.js')) as { Telepathine: typeof Telepathine }),
      ...((await load('work/index.js')) as { openQueue: typeof openQueue }),
    }
    const directory = await enterNewDirectory(t)
    const path = name.startsWith('/') ? directory + name : name
    const literal = name.startsWith('/') ? `${path}/` : `./${path}/`
    await captureWarnings(async () => {
      await using peer = await new old.Telepathine(0, [], { persistShared: path }).start().joined()
      peer.map('m').set('k', 'shared')
      await peer.flushShared()
      await using queue = await old.openQueue(`file:${path}`)
      await queue.store('s').set('k', 'stored')
    })

    t.throws(() => new Telepathine(0, [], { persistShared: path }), { code: 'ERR_OPTION' })
    await t.rejects(openQueue(`file:${path}`), { code: 'ERR_OPTION' })
    {
      await using peer = await new Telepathine(0, [], { persistShared: literal }).start().joined()
      t.equal(peer.map('m').get('k'), 'shared')
      await using queue = await openQueue(`file:${literal}`)
      t.equal(await queue.store('s').get('k'), 'stored')
    }

    const flags = ['--persist-shared', literal, '--data', literal, '--apps', literal, '--queue', `file:${literal}`]
    const cli = startCLI(t, ['peer', ':0', '--json', ...flags])
    t.ok(await cli.prints((lines) => lines.length > 0), cli.stderr)
    const { page } = JSON.parse(cli.lines[0]!) as { page: string }
    t.match(await (await fetch(`${page}maps/m/k`)).json(), { value: 'shared' })
    t.equal(readdirSync(path).filter((entry) => entry.startsWith('temporary-')).length, 1)
    t.equal(await startCLI(t, ['backup', literal, 'copy']).ended, 0)
    cli.child.kill()
    t.equal(await cli.ended, 0, cli.stderr)
    await using copy = await openQueue('file:copy')
    t.equal(await copy.store('s').get('k'), 'stored')
  })
}

t.test('a snapshot that 1.9.0 stored under a quoted name opens in literal form', posixOnly, async (t) => {
  const url = pathToFileURL(join(await releasedPackage(commitOf('1.9.0')), 'dist/lib/index.js')).href
  const old = (await import(url)) as { Telepathine: typeof Telepathine }
  await enterNewDirectory(t)
  await using seed = await new Telepathine(0).start().joined()
  await (await new old.Telepathine(0, [seed.name], { snapshot: '"peers.json"' }).start().joined()).stop()
  await using peer = await new Telepathine(0, [], { snapshot: './"peers.json"/' }).start().joined()
  t.same(peer.livePeers(), [seed.name])
})
