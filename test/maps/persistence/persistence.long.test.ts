import { chmodSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { buildCurrentPackage, releasedPackage } from '../../fixtures/release.js'
import { freePorts, Script, scriptFile, entryPointUrl } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { Disks } from '../fixtures/persistent.js'

t.setTimeout(fileTimeoutMs)

/** Runs code in a child process, in which `create(options)` returns a peer that persists to the directory `a`. */
async function spawn(t: Test, disks: Disks, code: string, through: string[] = []): Promise<Script> {
  const head = `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { setImmediate as turn } from 'node:timers/promises'
    const create = (options) => new Telepathine(0, [], { persistShared: process.argv[2], ...options })`
  return new Script(t, await scriptFile(t, `${head}\n${code}`), [disks.path('a')], {}, through)
}

const endings = {
  'process.exit()': 'process.exit()',
  'an uncaught exception': 'throw new Error("a bug")',
  'an exit during a save': 'peer.flushShared(); await turn(); process.exit()',
  'an exit during stop()': 'peer.stop(); await turn(); process.exit()',
  'SIGKILL after flushShared()': 'await peer.flushShared(); process.kill(process.pid, "SIGKILL")',
}
for (const [what, ending] of Object.entries(endings)) {
  t.test(`no writes are lost on ${what}, and files do not accumulate`, async (t) => {
    const disks = new Disks(t)
    for (let i = 0; i < 3; i++) {
      const script = await spawn(
        t,
        disks,
        `const peer = await create().start().ready(); peer.counter('c').add(); ${ending}`,
      )
      await script.ended
      t.notMatch(script.stderr, /Warning/)
    }
    t.ok(disks.files().length <= 2)
    t.strictSame([await disks.read(), disks.warnings], [{ c: 3 }, []])
  })
}

t.test('exiting before ready() resolves logs a warning about unsaved writes', async (t) => {
  const script = await spawn(t, new Disks(t), `create().start().counter('c').add(); process.exit()`)
  t.equal(await script.ended, 1)
  t.match(script.stderr, /could save its latest maps and counters; await peer\.ready\(\)/)
})

t.test('the latest values are saved on exit, even if writes were outpacing the disk', async (t) => {
  const disks = new Disks(t)
  const code = `const peer = await create().start().ready()
    for (let n = 1; n <= 5; n++, await turn()) for (let i = 0; i < 20_000; i++) peer.map('m').set('key ' + i, n)
    process.exit()`
  await (
    await spawn(t, disks, code)
  ).ended
  t.equal(Object.values(await disks.read()).filter((n) => n === 5).length, 20_000)
})

t.test('deletions are saved on exit, even if their tombstones were evicted', async (t) => {
  const disks = new Disks(t)
  const code = `const peer = await create({ maxSharedBytes: 1 << 16 }).start().ready()
    for (let i = 0; i < 500; i++) peer.map('m').set('key ' + i, 1)
    await peer.flushShared()
    peer.map('m').clear()
    peer.counter('c').add()
    process.exit()`
  await (
    await spawn(t, disks, code)
  ).ended
  t.strictSame(await disks.read(), { c: 1 })
})

for (const fits of [true, false]) {
  t.test(`after a failed save, the final save ${fits ? 'succeeds if the data now fits' : 'warns'}`, async (t) => {
    const disks = new Disks(t)
    const code = `const peer = await create().on('error', () => {}).start().ready()
      for (let i = 0; i < 8; i++) peer.map('large').set('key ' + i, 'x'.repeat(500_000))
      peer.map('m').set('during', 1)
      await peer.flushShared().catch(({ code }) => console.log(code))
      if (${fits}) peer.map('large').clear()
      process.exit()`
    const script = await spawn(t, disks, code, ['sh', '-c', 'ulimit -f 2000; exec "$@"', 'sh'])
    t.strictSame([await script.ended, script.lines], [fits ? 0 : 1, ['EFBIG']])
    if (fits) t.strictSame([await disks.read(), disks.warnings, script.stderr], [{ during: 1 }, [], ''])
    else t.match(script.stderr, /could save its latest maps and counters: EFBIG/)
  })
}

t.test('all data is saved on exit if the file has been replaced by an older copy', async (t) => {
  const disks = new Disks(t)
  const code = `import { cpSync, renameSync, rmSync } from 'node:fs'
    const peer = await create().start().ready(), data = process.argv[2]
    cpSync(data, data + '.copy', { recursive: true })
    peer.counter('c').add()
    await peer.flushShared()
    rmSync(data, { recursive: true })
    renameSync(data + '.copy', data)
    process.exit()`
  t.equal(await (await spawn(t, disks, code)).ended, 0)
  t.strictSame(await disks.read(), { c: 1 })
})

t.test('all data is saved on exit if there are unsaved writes and the directory has been moved', async (t) => {
  const disks = new Disks(t)
  const code = `import { renameSync } from 'node:fs'
    const peer = await create().start().ready()
    peer.counter('c').add()
    await peer.flushShared()
    renameSync(process.argv[2], process.argv[2] + '.moved')
    peer.map('m').set('last', 1)
    process.exit()`
  t.equal(await (await spawn(t, disks, code)).ended, 0)
  t.strictSame([await disks.read(), disks.warnings], [{ last: 1, c: 1 }, []])
})

t.test('the last writes are saved on exit even if the file was merged and the disk is nearly full', async (t) => {
  const disks = new Disks(t)
  const code = `import fs from 'node:fs'
    import { syncBuiltinESMExports } from 'node:module'
    const peer = await create().start().ready()
    peer.map('large').set('key', 'x'.repeat(100_000))
    await peer.flushShared()
    await (await create().start().ready()).stop()
    const { writeFileSync } = fs
    fs.writeFileSync = (fd, bytes) => {
      if (bytes.length > 10_000) throw Object.assign(new Error('the disk is full'), { code: 'ENOSPC' })
      writeFileSync(fd, bytes)
    }
    syncBuiltinESMExports()
    peer.map('m').set('last', 1)
    process.exit()`
  t.equal(await (await spawn(t, disks, code)).ended, 0)
  t.strictSame(await disks.read(), { last: 1 })
})

t.test('exiting with nothing to save does not recreate a removed directory', async (t) => {
  const disks = new Disks(t)
  const code = `import { rmSync } from 'node:fs'
    await create().start().ready()
    rmSync(process.argv[2], { recursive: true })
    process.exit()`
  t.equal(await (await spawn(t, disks, code)).ended, 0)
  t.notOk(existsSync(disks.path('a')))
})

/** Returns code that replaces `fsyncSync`, which the library calls only on exit. */
const onExitSync = (body: string): string => `import fs from 'node:fs'
  import { syncBuiltinESMExports } from 'node:module'
  fs.fsyncSync = (fd) => { ${body} }
  syncBuiltinESMExports()`

t.test('the file and then its directory are fsynced on exit', { skip: process.platform === 'win32' }, async (t) => {
  const code = `${onExitSync(`fs.writeSync(1, fs.fstatSync(fd).isDirectory() ? 'directory\\n' : 'file\\n')`)}
    const peer = await create().start().ready()
    peer.counter('c').add()
    process.exit()`
  const script = await spawn(t, new Disks(t), code)
  await script.ended
  t.strictSame(script.lines, ['file', 'directory'])
})

for (const bytes of [10, 50_000]) {
  t.test(`an exiting process sends its last write (${bytes} bytes) before it waits for fsync`, async (t) => {
    const disks = new Disks(t)
    const reader = await disks.start('b')
    const code = `${onExitSync(`process.kill(process.pid, 'SIGKILL')`)}
      const peer = await new Telepathine(0, ['${reader.name}'], { persistShared: process.argv[2] }).start().joined()
      peer.map('m').set('last', 'x'.repeat(${bytes}))
      process.exit()`
    await spawn(t, disks, code)
    await until(() => reader.map('m').has('last'))
    t.equal(reader.map('m').get('last'), 'x'.repeat(bytes))
  })
}

t.test('a permission error names the path and the remedy', { skip: process.getuid?.() !== 0 }, async (t) => {
  const root = mkdtempSync(join(tmpdir(), 'owners-'))
  t.teardown(() => rmSync(root, { recursive: true }))
  chmodSync(root, 0o755)
  const code = `import { chmodSync, chownSync } from 'node:fs'
    const data = ${JSON.stringify(join(root, 'data'))}
    const start = (persistShared = data) => create({ persistShared }).on('error', () => {}).start().ready()
    const show = ({ code, message }) => console.log(code, message)
    await (await start()).stop()
    chownSync(data, 1000, 1000)
    process.setuid(1000)
    await start().catch(show)
    await start(data + '-new').catch(show)
    const peer = await start(data + '/own')
    chmodSync(data + '/own', 0o400)
    peer.counter('c').add()
    await peer.flushShared().catch(show)
    process.exit()`
  const script = await spawn(t, new Disks(t), code)
  await script.ended
  t.match(script.lines, [
    /^ERR_OPTION .*\.shared'; this process runs as UID 1000, .*chown -R 1000/,
    /^ERR_OPTION .*data-new'; this process runs as UID 1000, .*chown -R 1000/,
    /^EACCES .*data\/own.*make the persistShared directory writable/,
  ])
})

t.test('processes that keep restarting in one directory lose no confirmed write', async (t) => {
  const disks = new Disks(t)
  const code = `for (let run = 0; ; run++) {
      const peer = await create().start().ready(), own = peer.counter('of ' + process.pid)
      if (own.value !== 3 * run) throw new Error('lost a write')
      for (let i = 0; i < 3; i++) own.add(), peer.counter('c').add(), await peer.flushShared()
      if (run === 24) process.kill(process.pid, 'SIGKILL')
      await peer.stop()
    }`
  for (const script of await Promise.all([1, 2, 3, 4].map(() => spawn(t, disks, code)))) {
    await script.ended
    t.notMatch(script.stderr, /Error/)
  }
  t.strictSame(await disks.read(), { c: 300 })
  t.equal(disks.files().filter((file) => file.endsWith('.shared')).length, 1)
})

for (const size of [3, 4]) {
  t.test(
    `three processes keep their data after SIGKILL${size === 4 ? ', with a diskless 2.0.0 peer' : ''}`,
    async (t) => {
      const disks = new Disks(t)
      const released = await releasedPackage()
      const base = await freePorts(size)
      const ports = Array.from({ length: size }, (_, i) => base + i)
      const path = await scriptFile(
        t,
        `const [library, port, round, persistShared] = process.argv.slice(2)
      const { Telepathine } = await import(library)
      const seeds = ${JSON.stringify(ports.map((port) => `127.0.0.1:${port}`))}
      const peer = await new Telepathine(Number(port), seeds, persistShared && { persistShared }).start().joined()
      const map = peer.map('m')
      if (round === '1') map.set('kept ' + port, 1), map.set('deleted ' + port, 10)
      if (round === '2') map.delete('deleted ' + port)
      peer.counter('c').add()
      setInterval(async () => {
        const line = [...map.values()].reduce((sum, n) => sum + n, 0) + ' ' + peer.counter('c').value
        if (persistShared) await peer.flushShared()
        console.log(line)
      }, 50)`,
      )
      for (const round of [1, 2, 3]) {
        const scripts = ports.map((port, i) => {
          const library = i < 3 ? entryPointUrl('telepathine') : pathToFileURL(join(released, 'dist/lib/index.js')).href
          return new Script(t, path, [library, `${port}`, `${round}`, ...(i < 3 ? [disks.path(`${i}`)] : [])])
        })
        const expected = `${round === 1 ? 11 * size : size} ${round * size}`
        for (const script of scripts) t.ok(await script.prints((lines) => lines.at(-1) === expected), expected)
        for (const { child } of scripts) child.kill('SIGKILL')
        await Promise.all(scripts.map(({ ended }) => ended))
      }
    },
  )
}

t.test('the peer command with --persist-shared saves the writes of other peers', async (t) => {
  const disks = new Disks(t)
  const writer = await disks.start('none', [], { persistShared: false })
  const flags = ['--no-apps', '--data', disks.path('data'), '--persist-shared', disks.path('a')]
  const command = new Script(t, 'lib/cli/main.ts', ['peer', ':0', writer.name, ...flags])
  await until(() => writer.livePeers().length === 1)
  writer.map('m').set('flag', true)
  await writer.stop()
  command.child.kill('SIGTERM')
  t.strictSame([await command.ended, await disks.read()], [0, { flag: true }])
})

t.test("under Node's permission model, startup fails unless the directory's files are writable", async (t) => {
  const disks = new Disks(t)
  const library = pathToFileURL(join(await buildCurrentPackage(t), 'dist/lib/index.js')).href
  const code = `import { Telepathine } from '${library}'
    const peer = await new Telepathine(0, [], { persistShared: process.argv[2] }).start().ready()
    peer.counter('c').add()
    process.exit()`
  const path = await scriptFile(t, code)
  const known = process.allowedNodeEnvironmentFlags
  const flags = [known.has('--permission') ? '--permission' : '--experimental-permission', '--allow-fs-read=*']
  if (known.has('--allow-net')) flags.push('--allow-net')
  const run = (grant: string) => new Script(t, path, [disks.path('a')], {}, [], [...flags, `--allow-fs-write=${grant}`])
  const rejected = run(disks.path('a'))
  t.equal(await rejected.ended, 1)
  t.match(rejected.stderr, /pass .*\* to --allow-fs-read and --allow-fs-write/)
  t.strictSame([await run(disks.path('a', '*')).ended, await disks.read()], [0, { c: 1 }])
})
