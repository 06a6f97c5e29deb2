import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { scriptFile, entryPointUrl, projectRoot, loaderFlags } from '../fixtures/script.js'
import { emptyFolder } from './fixtures/disk.js'

const mayMount = spawnSync('unshare', ['--mount', 'mount', '-t', 'tmpfs', 'none', '/mnt']).status === 0
const options = { skip: !mayMount && 'needs mount namespaces' }

/**
 * Runs `program` in a process that replicates the directory `source` to `volume/site`. The volume has 4 MiB, and also
 * holds the receiver's state. Resolves to the program's result and warnings.
 */
async function onSmallVolume(t: Test, kind: string, program: string): Promise<{ result: unknown; warnings: string }> {
  const file = await scriptFile(
    t,
    `import { execSync } from 'node:child_process'
    import { randomBytes } from 'node:crypto'
    import { existsSync, readdirSync, readFileSync, rmSync, statfsSync, utimesSync, writeFileSync } from 'node:fs'
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { FileInput, FileOutput, FileSync } from '${entryPointUrl('telepathine/files')}'
    import { until } from '${projectRoot}/test/fixtures/until.ts'
    process.chdir(process.argv[2])
    execSync('mkdir source volume && echo stays > source/index && mount -t tmpfs -o size=4m none volume')
    const warnings = []
    process.removeAllListeners('warning').on('warning', ({ message }) => warnings.push(message))
    const a = await new Telepathine(0).start().joined()
    const b = await new Telepathine(0, [a.name]).start().joined()
    const errors = []
    const open = (share) => share.on('error', ({ code }) => errors.push(code)).ready()
    const receive = () => open(new ${kind}(b, 'volume/site', { stateDirectory: 'volume/state' }))
    await open(new ${kind === 'FileSync' ? kind : 'FileInput'}(a, 'source', { settleMS: 5 }))
    const receiver = await receive()
    const has = (name) => existsSync('volume/site/' + name)
    const add = (name, kB) => (writeFileSync('source/' + name, randomBytes(kB * 1_000)), until(() => has(name)))
    const remove = (name) => (rmSync('source/' + name), until(() => !has(name)))
    const fill = () => execSync('cat /dev/zero > volume/log 2> /dev/null; true')
    const freeKB = () => (statfsSync('volume').bavail * statfsSync('volume').bsize) / 1_000
    const kept = (place) => readdirSync('volume/state', { recursive: true }).filter((path) => place.test(path))
    const result = await (async () => {${program}})()
    await Promise.all([a, b].map((peer) => peer.stop({ grace: 0 })))
    console.log(JSON.stringify({ result, warnings: warnings.join('\\n') }))`,
  )
  const command = ['--mount', process.execPath, ...loaderFlags, file, await emptyFolder(t)]
  const { stdout } = await promisify(execFile)('unshare', command, { cwd: projectRoot, timeout: 100_000 })
  return JSON.parse(stdout) as { result: unknown; warnings: string }
}

for (const kind of ['FileSync', 'FileOutput']) {
  t.test(`${kind} limits its trash to half the free space, and evicts from it for large files`, options, async (t) => {
    const { result, warnings } = await onSmallVolume(
      t,
      kind,
      `for (let build = 0; build < 12; build++) await add('app' + build, 400).then(() => remove('app' + build))
      const [isHalfFree, hasLatest] = [freeKB() > 2_000, kept(/app11~/).length === 1]
      for (const part of [1, 2, 3, 4]) await add('large' + part, 900)
      return { isHalfFree, hasLatest, errors }`,
    )
    t.strictSame(result, { isHalfFree: true, hasLatest: true, errors: [] })
    t.match(warnings, /drops last copies early/)
  })

  t.test(`${kind} applies a deletion on a full disk, and warns that it kept no copy`, options, async (t) => {
    const program = `await add('large', 900); fill(); await remove('large'); return freeKB() > 800`
    const { result, warnings } = await onSmallVolume(t, kind, program)
    t.equal(result, true)
    t.match(warnings, /no room for a copy.*"large" are not kept/)
  })
}

t.test('FileSync backs up an unsynced edit before deleting it, and keeps it if the disk fills', options, async (t) => {
  const { result } = await onSmallVolume(
    t,
    'FileSync',
    `await add('notes', 1)
    await receiver.close()
    const edit = randomBytes(500_000)
    writeFileSync('volume/site/notes', edit)
    utimesSync('volume/site/notes', 1, 1)
    rmSync('source/notes')
    await until(() => b.getRemote(a.name, 'file:notes')?.deleted)
    fill()
    await receive()
    await until(() => errors.includes('ENOSPC'))
    const stays = readFileSync('volume/site/notes').equals(edit)
    const fragments = kept(/conflicts\\//).length
    rmSync('volume/log')
    await until(() => !has('notes'))
    for (const part of [1, 2, 3, 4]) await add('large' + part, 880)
    const copies = kept(/conflicts\\//).map((path) => readFileSync('volume/state/' + path).equals(edit))
    return { stays, fragments, copies }`,
  )
  t.strictSame(result, { stays: true, fragments: 0, copies: [true] })
})

t.test('FileSync evicts from its trash to save a conflict file if the disk is out of inodes', options, async (t) => {
  const { result } = await onSmallVolume(
    t,
    'FileSync',
    `for (let n = 0; n < 10; n++) await add('old' + n, 1).then(() => remove('old' + n))
    await receiver.close()
    writeFileSync('volume/site/index', 'local edit')
    utimesSync('volume/site/index', 1, 1)
    writeFileSync('source/index', 'remote edit')
    await until(() => String(b.getRemote(a.name, 'file:index')?.data) === 'remote edit')
    const { files, ffree } = statfsSync('volume')
    execSync('mount -o remount,nr_inodes=' + (files - ffree) + ' volume')
    await receive()
    const conflicts = kept(/conflicts\\/./).map((path) => readFileSync('volume/state/' + path, 'utf8'))
    return [readFileSync('volume/site/index', 'utf8'), conflicts]`,
  )
  t.strictSame(result, ['remote edit', ['local edit']])
})
