/** Runs examples/nest/server.js in real processes. */
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { request } from 'node:http'
import { join } from 'node:path'
import { io, type Socket } from 'socket.io-client'
import t, { type Test } from 'tap'
import { GuideRunner } from '../fixtures/guide-runner.js'
import { freePorts, Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

const example = 'examples/nest/server.js'
const nestPackages = ['common', 'core', 'platform-socket.io', 'websockets'].map((name) => `@nestjs/${name}`)
const headers = { 'content-type': 'application/json' }

/** Runs the example, but holds each mail until the test sends `release`. The `close` command calls `app.close()`. */
const controlledExample = `
import { EventEmitter, once } from 'node:events'
import { createInterface } from 'node:readline'
import { Telepathine } from 'telepathine'
import { app, Mailer } from './${example}'

const commands = new EventEmitter()
createInterface(process.stdin).on('line', (line) => commands.emit(line))
commands.on('close', () => app.close())
const { send } = Mailer.prototype
Mailer.prototype.send = async function (...args) {
  console.log('holding')
  await once(commands, 'release')
  return send.apply(this, args)
}
app.get(Telepathine).stopping.addEventListener('abort', () => console.log('stopping'))
console.log('controlled')`

type Start = (file: string, ...args: (string | number)[]) => Promise<Script>

/** Creates a project, and returns a function that starts one of its files. All processes share one queue. */
async function createProject(t: Test, cron = '@yearly'): Promise<Start> {
  const runner = await GuideRunner.create(t)
  await runner.bring('examples/nest')
  for (const name of [...nestPackages, 'reflect-metadata']) await runner.link(name)
  await writeFile(join(runner.folder, 'controlled.js'), controlledExample)
  const env = { QUEUE_URL: `file:${join(runner.folder, 'queue')}`, REPORT_CRON: cron }
  return async (file, ...args) => {
    const script = new Script(t, join(runner.folder, file), args.map(String), env)
    await printed(script, 'is up')
    return script
  }
}

async function printed(script: Script, text: string): Promise<void> {
  if (!(await script.prints(() => script.stdout.includes(text))))
    throw new Error(`exited without printing "${text}":\n${script.stdout}${script.stderr}`)
}

async function connect(t: Test, port: number): Promise<{ socket: Socket; heard: string[] }> {
  const socket = io(`http://127.0.0.1:${port}`, { reconnection: false, forceNew: true })
  t.teardown(() => void socket.close())
  const heard: string[] = []
  socket.on('said', (text: string) => heard.push(text))
  await until(() => socket.connected)
  return { socket, heard }
}

async function welcome(port: number, to: unknown): Promise<number> {
  const response = await fetch(`http://127.0.0.1:${port}/welcome`, {
    method: 'POST',
    headers,
    body: JSON.stringify({ to }),
  })
  await response.text()
  return response.status
}

/** Resolves once the server has accepted a POST. The returned function sends its body, and resolves to the status. */
async function startWelcome(port: number, to: string): Promise<() => Promise<number>> {
  const url = `http://127.0.0.1:${port}/welcome`
  const pending = request(url, { method: 'POST', headers: { ...headers, expect: '100-continue' }, agent: false })
  await once(pending, 'continue')
  const responded = once(pending, 'response')
  return async () => {
    pending.end(JSON.stringify({ to }))
    const [response] = await responded
    return response.resume().statusCode
  }
}

async function exitsCleanly(t: Test, script: Script): Promise<void> {
  t.equal(await script.ended, 0)
  t.equal(script.stderr, '')
  t.strictSame(script.lines.slice(-2), ['the mailer is closed', 'the application is closed'])
}

t.test('two processes share broadcasts, jobs and a schedule', async (t) => {
  const start = await createProject(t, '* * * * * *')
  const port = await freePorts(2)
  const scripts = [await start(example, port), await start(example, port + 1, `:${port}`)]
  const find = (pattern: RegExp): string[] => scripts.flatMap(({ stdout }) => stdout.match(pattern) ?? [])
  const ticks = (): number[] => find(/(?<=^report for schedule:).*Z$/gm).map(Date.parse)
  const bothUpAt = Date.now()

  const clients = [await connect(t, port), await connect(t, port + 1)]
  for (const [i, { socket }] of clients.entries()) {
    socket.emit('say', `from ${i}`)
    await until(() => clients.every(({ heard }) => heard.includes(`from ${i}`)))
  }

  t.equal(await welcome(port, 7), 400)
  t.equal(await welcome(port, 'ada'), 201)
  await until(() => find(/^sent to/gm).length > 0 && ticks().filter((time) => time > bothUpAt).length >= 4)

  for (const script of scripts) {
    script.child.kill('SIGTERM')
    await exitsCleanly(t, script)
  }
  for (const { heard } of clients) t.strictSame(heard, ['from 0', 'from 1'], 'each client gets each broadcast once')
  t.strictSame(find(/^sent to.*/gm), ['sent to ada'], 'the job runs once')
  const times = ticks().sort((a, b) => a - b)
  const everySecond = times.map((_, i) => times[0]! + i * 1_000)
  t.strictSame(times, everySecond, 'the cron job runs once per tick')
})

const triggers: Record<string, (script: Script) => unknown> = {
  SIGTERM: ({ child }) => child.kill('SIGTERM'),
  'app.close()': ({ child }) => child.stdin!.write('close\n'),
}

for (const [name, trigger] of Object.entries(triggers)) {
  for (const last of ['job', 'request']) {
    t.test(`${name} closes the providers after a job and a request, when the ${last} finishes last`, async (t) => {
      const start = await createProject(t)
      const port = await freePorts(1)
      const script = await start('controlled.js', port)
      await printed(script, 'controlled')
      const { socket } = await connect(t, port)
      t.equal(await welcome(port, 'ada'), 201)
      await printed(script, 'holding')
      const finishRequest = await startWelcome(port, 'bob')

      trigger(script)
      await printed(script, 'stopping')
      if (last === 'job') t.equal(await finishRequest(), 201)
      // Close stdin too, because it would keep the process alive after `app.close()`.
      script.child.stdin!.end('release\n')
      await printed(script, 'sent to ada')
      if (last === 'request') t.equal(await finishRequest(), 201)

      await exitsCleanly(t, script)
      const work = ['sending to ada', 'sent to ada'].toSpliced(last === 'job' ? 0 : 2, 0, 'enqueued a mail to bob')
      t.strictSame(script.lines.slice(script.lines.indexOf('stopping') + 1, -2), work)
      await until(() => socket.disconnected)

      // The job that the last request enqueued is left for the next process.
      await printed(await start(example, port), 'sending to bob')
    })
  }
}
