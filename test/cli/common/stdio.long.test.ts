import { once } from 'node:events'
import { mkdir, readFile, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Mapper } from '../../../lib/nanite/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { isWindows } from '../../fixtures/platform.js'
import { Script, scriptFile } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'

t.setTimeout(fileTimeoutMs)

const main = 'lib/cli/main.ts'
const linux = { skip: process.platform !== 'linux' && 'needs /dev/full and ulimit' }
const toFullDisk = ['sh', '-c', 'exec "$@" >/dev/full', 'sh']
/** A file size limit that simulates a full disk. The limit still leaves room for the transpiler's cache files. */
const limitBytes = 4 << 20
const toLimitedFile = (file: string) => ['sh', '-c', `ulimit -f ${limitBytes / 512}; exec "$@" >>"$0"`, file]

async function seedPeer(t: Test): Promise<Telepathine> {
  const peer = await new Telepathine(0, [], { http: true }).start().ready()
  t.teardown(() => peer.stop())
  return peer
}

/**
 * Starts an agent. The returned `log` function makes the agent write to stdout and stderr, and resolves to the number
 * of bytes buffered in its stdout.
 */
async function loggingAgent(t: Test, through: string[] = []) {
  const [folder, peer] = await Promise.all([socketFolder(t), seedPeer(t)])
  await mkdir(join(folder, 'actors'))
  const actor = `export class Log extends Nanite.Actor {
    static expose = ['write']
    write(length) {
      console.log('x'.repeat(length))
      process.stderr.write('logged\\n')
      return process.stdout.writableLength
    }
  }`
  await writeFile(join(folder, 'actors/log.mjs'), actor)
  const mapper = new Mapper(peer)
  const script = new Script(t, main, ['agent', folder, '--seed', peer.name], {}, through)
  await until(() => mapper.agents().some(({ services }) => services.length > 0))
  const log = (length: number) =>
    new Promise((resolve) => void mapper.request('/log/write', length, (results) => resolve(Object.values(results)[0])))
  return { script, log }
}

async function stopsCleanly(t: Test, { child }: Script): Promise<void> {
  t.equal(child.exitCode, null, 'it is still running')
  child.kill()
  await once(child, 'exit')
  if (!isWindows) t.equal(child.exitCode, 0)
}

for (const command of ['peer', 'ncserver']) {
  for (const state of ['closed', 'full']) {
    t.test(`the ${command} command survives a ${state} stdout`, state === 'full' ? linux : {}, async (t) => {
      const folder = await socketFolder(t)
      const config = JSON.stringify({ socketdir: folder, connecttonet: false, channels: { control: {} } })
      const args = command === 'peer' ? [':0', '--data', folder] : [await scriptFile(t, config, 'json')]
      const script = new Script(t, main, [command, ...args], {}, state === 'full' ? toFullDisk : [])
      script.child.stdout?.destroy()
      t.ok(await script.prints(() => script.stderr.includes('log lines are dropped')))
      await stopsCleanly(t, script)
      t.equal(script.stderr.match(/cannot write to stdout/g)?.length, 1)
    })
  }
}

t.test('an agent keeps serving after stdout and stderr are closed', async (t) => {
  const { script, log } = await loggingAgent(t)
  script.child.stdout?.destroy()
  script.child.stderr?.destroy()
  for (let i = 0; i < 3; i++) t.type(await log(1), 'number')
  await stopsCleanly(t, script)
})

t.test('logging resumes once the log file has free space again', linux, async (t) => {
  const file = await scriptFile(t, '', 'log')
  const { script, log } = await loggingAgent(t, toLimitedFile(file))
  await log(2 * limitBytes)
  t.ok(await script.prints(() => script.stderr.includes('EFBIG')))
  await log(1)
  await truncate(file)
  await log(3)
  t.equal(await readFile(file, 'utf8'), 'xxx\n')
})

const asyncPipes = { skip: isWindows && 'pipes block on Windows' }

t.test('an agent with a blocked stdout keeps its buffer bounded and shuts down cleanly', asyncPipes, async (t) => {
  const { script, log } = await loggingAgent(t)
  script.child.stdout?.pause()
  for (let i = 0; i < 20; i++) await log(1 << 20)
  t.ok(Number(await log(1)) < 10 << 20)
  await stopsCleanly(t, script)
})

t.test('a mapper runs all of its input after stdout is closed', async (t) => {
  const script = new Script(t, main, ['mapper'])
  script.child.stdout?.destroy()
  script.child.stdin?.write('p(1); setImmediate(() => process.stderr.write("alive"))\n')
  t.ok(await script.prints(() => script.stderr.includes('alive')))
  script.child.stdin?.end()
  t.equal(await script.ended, 0)
})

t.test('a streaming command exits quietly when its reader closes the pipe', async (t) => {
  const peer = await seedPeer(t)
  const publisher = setInterval(() => peer.say('tick', 1), 50)
  t.teardown(() => clearInterval(publisher))
  const script = new Script(t, main, ['hear', peer.name])
  script.child.stdout?.destroy()
  t.equal(await script.ended, 0)
  t.equal(script.stderr, '')
})

t.test('a command that only prints a result fails if its output is lost or truncated', linux, async (t) => {
  const almostFull = await scriptFile(t, 'x'.repeat(limitBytes - 10), 'log')
  for (const through of [toFullDisk, toLimitedFile(almostFull)]) {
    const script = new Script(t, main, ['keygen'], {}, through)
    t.equal(await script.ended, 1)
    t.match(script.stderr, /^telepathine: cannot write to stdout: E[^\n]+\n$/)
  }
})
