/** Restarts processes that use `stopOnSignals: true` under load, behind nginx as configured in docs/server.md. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { bundle } from '../fixtures/bundle.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { guideConfig, runProxy, skipIfMissing } from '../fixtures/proxy.js'
import { freePorts, Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

/** Each rolling restart replaces both processes. */
const restarts = 30
const clientsPerMethod = 4

t.setTimeout(fileTimeoutMs)

t.test(`${restarts} rolling restarts lose no request, push or job`, skipIfMissing('nginx'), async (t) => {
  const folder = t.testdir()
  const program = await bundle(join(import.meta.dirname, 'fixtures/signaled-service.ts'), join(folder, 'service.mjs'))
  const ports = [await freePorts(1), await freePorts(1)]
  const all: Script[] = []
  const start = async (i: number): Promise<Script> => {
    const args = [`file:${join(folder, 'queue')}`, String(ports[i]), ...ports.map((port) => `:${port}`)]
    const script = new Script(t, program, args, {}, [], [])
    all.push(script)
    // Wait for a job too, so that the process is busy when its turn comes.
    const isUp = (lines: readonly string[]): boolean =>
      lines.includes('up') && (all.length <= ports.length || lines.some((line) => line.startsWith('job ')))
    if (await script.prints(isUp)) return script
    throw new Error(`the service did not start: ${script.stderr}`)
  }
  const running = [await start(0), await start(1)]
  const { port, config } = await guideConfig('docs/server.md', 'nginx', ports)
  const nginx = await runProxy(t, 'nginx', config, port)

  const state = { isLoaded: true }
  const sent = { GET: 0, POST: 0 }
  const failures: string[] = []
  const printed = (kind: string): string[] => all.flatMap(({ lines }) => lines.filter((line) => line.startsWith(kind)))
  const load = async (method: keyof typeof sent): Promise<void> => {
    while (state.isLoaded) {
      const id = String(sent[method]++)
      const text = await fetch(`http://127.0.0.1:${port}/${id}`, { method }).then((answer) => answer.text(), String)
      if (text !== id) failures.push(`${method} /${id} `)
    }
  }
  const clients = Array.from({ length: clientsPerMethod }, () => [load('GET'), load('POST')]).flat()
  try {
    await until(() => running.every(({ lines }) => lines.some((line) => line.startsWith('post '))))
    for (let restart = 0; restart < restarts; restart++) {
      for (const [i, old] of running.entries()) {
        old.child.kill('SIGTERM')
        await old.ended
        running[i] = await start(i)
      }
    }
  } finally {
    state.isLoaded = false
    await Promise.all(clients)
  }

  await until(() => printed('job ').length >= printed('post ').length)
  for (const { child } of running) child.kill('SIGTERM')
  const exitCodes = await Promise.all(all.map(({ ended }) => ended))

  t.comment(`${sent.GET} GETs and ${sent.POST} POSTs, of which ${failures.length} failed`)
  const errorLog = readFileSync(nginx.spawnargs[nginx.spawnargs.indexOf('-e') + 1]!, 'utf8')
  // The OS resets a connection that arrives just as a port closes, whatever the server does. The counts below show that
  // such a POST didn't run.
  const resets = errorLog
    .split('\n')
    .filter((line) => line.includes('Connection reset by peer') && line.includes('POST'))
  const unexplained = failures.filter((request) => !resets.some((line) => line.includes(request)))
  t.strictSame(unexplained, [], 'no request that reached a process fails')
  t.ok(failures.length < restarts / 5, 'resets are rare')
  const posts = sent.POST - failures.length
  for (const kind of ['post', 'push', 'attempt', 'job']) {
    const lines = printed(`${kind} `)
    t.strictSame([lines.length, new Set(lines).size], [posts, posts], `each POST has exactly one ${kind}`)
  }
  t.strictSame([...new Set(exitCodes)], [0], 'every process exits with code 0')
  t.strictSame(all.map(({ stderr }) => stderr).filter(Boolean), [], 'no process warns')
})
