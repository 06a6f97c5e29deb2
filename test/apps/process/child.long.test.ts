/** Tests how an app's process and its children end, using real programs. */
import t, { type Test } from 'tap'
import { isAlive } from '../../cli/fixtures/demo.js'
import { Script, scriptFile, entryPointUrl } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'
import { running } from '../fixtures/runners.js'

t.jobs = 4

t.test('delivers in-flight broadcasts before the app stops', async (t) => {
  const { runner, news } = await running(
    t,
    `
    setTimeout(() => { for (let n = 0; n < 5000; n++) process.send('x'.repeat(1000)) }, 1100)
    setInterval(() => {}, 1000)`,
  )
  await until(() => news.length > 0)
  await runner.stop()
  t.equal(news.length, 5_000)
})

t.test('a CPU-bound app and its child processes exit when the peer is killed', async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, {
    'zoo/w.cjs': `const child = require('child_process').spawn(process.execPath, ['-e', 'setInterval(() => {}, 1000)'])
      console.log(JSON.stringify([process.pid, child.pid]))
      for (const end = Date.now() + 60_000; Date.now() < end;);`,
  })
  const peer = await peerWithApp(t, folder)
  const pids = JSON.parse(peer.lines[0] ?? '') as number[]
  t.teardown(() => pids.filter(isAlive).forEach((pid) => process.kill(pid, 'SIGKILL')))
  peer.child.kill('SIGKILL')
  await t.resolves(until(() => !pids.some(isAlive)))
})

t.test("an app's SIGTERM listener can wait for an unref'd timer before exiting", async (t) => {
  const { runner, printed } = await running(
    t,
    `process.on('message', () => {})
    process.on('SIGTERM', () => void setTimeout(() => (console.log('saved'), process.exit()), 100).unref())`,
  )
  await runner.stop()
  await t.resolves(until(() => printed.includes('saved')))
})

t.test('an export declared as the handler is used even if it is frozen and has three parameters', async (t) => {
  const program =
    "export default Object.freeze(function main(a, b, c) { return a }); export const telepathine = 'handler'"
  t.equal(await (await running(t, program, {}, 'w.mjs')).ask(1), 1)
})

/**
 * Source of an app that exits normally after SIGTERM. It spawns a child process that prints a line after the app has
 * exited, and ignores SIGTERM.
 */
const polite = `const code = \`process.on('SIGTERM', () => {}); setInterval(() => {}, 1000); console.log(process.pid)
    process.stdout.on('error', () => {})
    process.stdin.resume().on('end', () => setTimeout(console.log, 100, 'child saved'))\`
  const child = require('child_process').spawn(process.execPath, ['-e', code], { stdio: ['pipe', 1, 2] })
  child.unref()
  child.stdin.unref()
  process.on('message', () => {})
  process.on('SIGTERM', () => process.on('exit', () => console.log('app saved')))`

t.test('at shutdown, an app runs its exit listeners, and its child process gets a grace period', async (t) => {
  const { runner, printed } = await running(t, polite)
  await until(() => printed.length > 0)
  await runner.stop()
  await until(() => !isAlive(Number(printed[0])))
  t.strictSame(printed.slice(1), ['app saved', 'child saved'])
})

t.test("if the peer is killed, an app's child process is terminated even though the app exits normally", async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'zoo/w.cjs': polite })
  const peer = await peerWithApp(t, folder)
  const pid = Number(peer.lines[0])
  t.teardown(() => void (isAlive(pid) && process.kill(pid, 'SIGKILL')))
  t.ok(isAlive(pid))
  peer.child.kill('SIGKILL')
  await t.resolves(until(() => !isAlive(pid)))
})

/** Starts a process that hosts `zoo/w`, and waits for the app's first line of output. */
async function peerWithApp(t: Test, folder: string): Promise<Script> {
  const peer = new Script(
    t,
    await scriptFile(
      t,
      `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { AppHost } from '${entryPointUrl('telepathine/apps')}'
    const [, , apps] = process.argv
    const host = await new AppHost(await new Telepathine(0).start().ready(), { apps, data: apps + '/data' }).start()
    host.on('output', (_, line) => console.log(line)).run('zoo/w')`,
    ),
    [folder],
  )
  t.ok(await peer.prints((lines) => lines.length > 0), peer.stderr)
  return peer
}
