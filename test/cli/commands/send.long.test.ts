import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Dispatcher } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { freePorts, Script } from '../../fixtures/script.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { telepathine } from '../fixtures/run.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

async function folder(t: Test): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), 'telepathine-send-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  return path
}

/** Starts a peer in a child process, with an embedded queue under `path`. */
async function queued(t: Test, path: string, port: number, ...args: string[]) {
  const folders = ['--data', join(path, 'data'), '--queue', `file:${join(path, 'queue')}`]
  const script = new Script(t, 'lib/cli/main.ts', ['peer', `:${port}`, ...folders, ...args])
  if (!(await script.prints((lines) => lines.includes(`127.0.0.1:${port} is up`)))) t.fail(script.stderr)
  return script
}

t.test('a durable job survives a crash of its peer, and is deduplicated by --key', async (t) => {
  const path = await folder(t)
  const port = await freePorts(1)
  const first = await queued(t, path, port, '--no-apps')
  const send = (...more: string[]) => telepathine(t, ['send', `:${port}`, 'mill', '21', '--job', '--durable', ...more])
  const [one, two, later] = await Promise.all([
    send('--key', 'k'),
    send('--key', 'k', '--json'),
    telepathine(t, ['send', `:${port}`, 'mill', '21', '--job', '--delay', '3600', '--attempts', '1']),
  ])
  t.match(one, { code: 0, stdout: /^[\w-]{24}\n$/, stderr: '' })
  const token = one.stdout.trim()
  t.strictSame(JSON.parse(two.stdout), { token })
  t.match(later, { code: 0, stdout: /^[\w-]{24}\n$/ })
  const counts = [{ name: 'mill', waiting: 1, delayed: 1, running: 0, dead: 0 }]
  t.strictSame((await ask({ port }, '/queues')).json, counts)

  first.child.kill('SIGKILL')
  await first.ended
  const second = await queued(t, path, port, '--no-apps')
  t.strictSame((await ask({ port }, '/queues')).json, counts)
  t.match(await ask({ port }, `/jobs/${token}`), { status: 202 })
  second.child.kill('SIGTERM')
  t.equal(await second.ended, 0)
  t.equal(second.stderr, '')
})

t.test('--wait prints the result or error of a job that runs in a worker app', async (t) => {
  const path = await folder(t)
  const port = await freePorts(1)
  await mkdir(join(path, 'apps/mill'), { recursive: true })
  await writeFile(
    join(path, 'apps/mill/double.js'),
    `
process.on('message', (n) => {
  if (typeof n !== 'number') throw new TypeError('no number')
  process.send(2 * n)
})
`,
  )
  await queued(t, path, port, '--apps', join(path, 'apps'))
  const send = (task: string, ...more: string[]) =>
    telepathine(t, ['send', `:${port}`, 'apps/mill/double', task, '--durable', '--wait', ...more])
  // No worker is running yet.
  const early = send('21')
  const start = await telepathine(t, ['start', `:${port}`, 'apps/mill/double'])
  t.equal(start.code, 0, start.stderr)
  t.match(await early, { code: 0, stdout: /^42\n$/, stderr: /^telepathine: waiting for job [\w-]{24}\n$/ })
  const failure = /^telepathine: waiting for job [\w-]{24}\ntelepathine: [^\n]+\n$/
  t.match(await send('"x"', '--attempts', '1'), { code: 1, stdout: /^$/, stderr: failure })
  const { json } = await ask({ port }, '/queues')
  t.match(json, [{ name: 'apps/mill/double', waiting: 0, running: 0, dead: 1 }])
})

t.test('--durable fails with an explanation if the peer has no queue', async (t) => {
  const peer = await served(t)
  const answer = await telepathine(t, ['send', peer.name, 'mill', '1', '--job', '--durable'])
  t.match(answer, { code: 1, stdout: '', stderr: /^telepathine: [^\n]*has no queue[^\n]*\n$/ })
})

t.test('if --wait times out or is interrupted, the job ID is printed and the job stays in the queue', async (t) => {
  const port = await freePorts(1)
  await queued(t, await folder(t), port, '--no-apps')
  const args = ['send', `:${port}`, 'mill', '21', '--job', '--durable', '--wait']
  const timedOut = await telepathine(t, [...args, '--wait-timeout', '1'])
  t.match(timedOut, { code: 1, stdout: /^$/, stderr: /timed out after 1 s while waiting for job [\w-]{24};/ })
  const script = new Script(t, 'lib/cli/main.ts', args)
  await script.prints(() => script.stderr.includes('\n'))
  const [, token] = /^telepathine: waiting for job (\S+)\n$/.exec(script.stderr) ?? []
  script.child.kill()
  await script.ended
  t.match(await ask({ port }, `/jobs/${token}`), { status: 202 })
})

t.test("a handler's error is printed unchanged, even if it quotes the input or looks like a secret", async (t) => {
  const peer = await served(t)
  const suffix = 'as q7Zr0-Xk2LmP9vTbYc4HwN8sJdE1uGaF_o5RiKx3BzA'
  new Dispatcher(peer).serve('fail', (input) => {
    throw new Error(`cannot process ${JSON.stringify(input)} ${suffix}`)
  })
  for (const flags of [[], ['--stream']]) {
    const result = await telepathine(t, ['send', peer.name, 'fail', '{"id":42}', '--job', ...flags])
    t.match(result, { code: 1, stderr: `cannot process {"id":42} ${suffix}\n` })
  }
})

t.test('the queue command warns that a job name has no effect together with --discard', async (t) => {
  const { name } = await served(t)
  t.match((await telepathine(t, ['queue', name, 'mill', '--discard', 'a'])).stderr, 'the job name has no effect')
  t.notMatch((await telepathine(t, ['queue', name, '--discard', 'a'])).stderr, 'no effect')
})
