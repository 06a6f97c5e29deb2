import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { Store } from '../../../lib/apps/bundle/store.js'
import { fileMs } from '../../fixtures/limits.js'
import { releasedModule, releases } from '../../fixtures/release.js'
import { scriptFile, top, transpiled } from '../../fixtures/script.js'
import { tempFolder } from '../fixtures/archive.js'
import { signedApp } from '../fixtures/hosts.js'
import { deployKeys } from '../fixtures/keys.js'

t.setTimeout(fileMs)

const container = ['--pid', '--net', '--fork']
const skip = spawnSync('unshare', [...container, 'true']).status !== 0 && 'needs namespaces'

/** Starts a host with process id 1, which sweeps the store and begins a file. The result ends it abruptly. */
async function hostInContainer(t: Test, store: string): Promise<() => Promise<unknown>> {
  const file = await scriptFile(
    t,
    `import { writeFileSync } from 'node:fs'
    import { Tenancy } from '${top}/lib/apps/bundle/tenancy.ts'
    const tenancy = new Tenancy(process.argv[2])
    await tenancy.sweep()
    writeFileSync((await tenancy.aside()).path, 'half')
    console.log('begun')
    process.stdin.on('end', () => process.reallyExit(1)).resume()`,
  )
  const command = [...container, process.execPath, ...transpiled, file, store]
  const child = spawn('unshare', command, { cwd: top, stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(child, 'exit')
  const kill = (): Promise<unknown> => (child.stdin.end(), exited)
  t.teardown(kill)
  await once(child.stdout, 'data')
  return kill
}

for (const name of ['short', 'long'.repeat(40)]) {
  const title = `a host removes the files of an ended container only, in a folder name of ${name.length} characters`
  t.test(title, { skip }, async (t) => {
    const store = join(await tempFolder(t), name)
    const hosts = (): Promise<string[]> => readdir(join(store, 'hosts'))
    const kill = await hostInContainer(t, store)
    const [first] = await hosts()
    await hostInContainer(t, store)
    t.equal((await hosts()).length, 2)
    await kill()
    await hostInContainer(t, store)
    t.strictSame([(await hosts()).length, (await hosts()).includes(first ?? '')], [2, false])
  })
}

t.test('a host of release 1.4.0 and ours each start while the other stores a deploy', async (t) => {
  const { commit } = releases.find(({ version }) => version === '1.4.0')!
  const released = await releasedModule<{ Store: typeof Store }>(commit, 'apps', 'store.js')
  const keys = deployKeys()
  const trust = new ManifestVerifier([keys.publicKey], 'telepathine')
  const { signed, archive } = await signedApp(t, { 'w.js': '// 1' }, 'zoo', 1, keys.privateKey)
  const check = async (Storing: typeof Store, Starting: typeof Store, startsAgain: boolean): Promise<void> => {
    const folder = await tempFolder(t)
    const start = (): Promise<void> => new Starting(folder, trust, () => false).open()
    const store = new Storing(folder, trust, () => false)
    const version = store.verify(signed)
    await using receiver = await store.receive(version.manifest)
    await receiver.write(archive)
    await start()
    await receiver.finish()
    if (startsAgain) await start()
    const tree = await store.unpacked(version.manifest)
    await store.keep(version)
    t.equal(await readFile(join(tree, 'w.js'), 'utf8'), '// 1')
  }
  await check(Store, released.Store, true)
  await check(released.Store, Store, false)
})
