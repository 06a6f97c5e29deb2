/** Tests the web service from docs/service.md on PostgreSQL, behind nginx as configured in docs/server.md. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { readPage } from '../fixtures/markdown.js'
import { guideConfig, runProxy, skipIfMissing } from '../fixtures/proxy.js'
import { freePorts, Script, entryPointUrl } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres } from '../queue/fixtures/postgres.js'

const deploys = 10
const visitors = 8
/**
 * Number of tolerated connection resets. The OS resets a connection that arrives just as the port closes (see
 * docs/stopping.md).
 */
const maxResets = 5

t.setTimeout(fileTimeoutMs)

/**
 * Writes the guide's program to a file, modified to use the queue at `url` and to print the ID of each POST that it
 * starts handling.
 */
function serviceFile(t: Test, url: string): string {
  const { code = '' } = readPage('docs/service.md').blocks.find((each) => each.code.startsWith('// service.mjs')) ?? {}
  const printing = `app.use(({ method, headers }, _, next) => {
    if (method === 'POST') console.log('began', headers['x-id'])
    next()
  })`
  const changed = code
    .replaceAll(/'(telepathine[/\w]*)'/g, (_, name: 'telepathine') => JSON.stringify(entryPointUrl(name)))
    .replace("'file:./queue'", JSON.stringify(url))
    .replace('const app = express()', `$&\n${printing}`)
  t.ok(changed.includes(url), 'the service uses PostgreSQL')
  const file = join(t.testdir(), 'service.mjs')
  writeFileSync(file, changed)
  return file
}

/**
 * Simulates visitors that log in continuously. Every fourth visitor also requests a report after each login and waits
 * for it.
 */
class Load {
  sent = 0
  reports = 0
  readonly failures: string[] = []
  /** The IDs of the requests that got status 502. */
  readonly cutOff: string[] = []
  readonly #port: number
  readonly #visits: Promise<void>[]
  #isOver = false

  constructor(port: number) {
    this.#port = port
    this.#visits = Array.from({ length: visitors }, async (_, i) => {
      while (!this.#isOver) {
        await this.#visit(`user${i}`, i % 4 === 0).catch((error: Error) => this.failures.push(error.message))
      }
    })
  }

  async end(): Promise<void> {
    this.#isOver = true
    await Promise.all(this.#visits)
  }

  async #visit(user: string, orders: boolean): Promise<void> {
    const { cookie } = await this.#ask('POST', `/login/${user}`)
    if (!orders) return
    const { text: token } = await this.#ask('POST', '/reports', cookie)
    const { text } = await this.#ask('GET', `/reports/${token}`, cookie)
    if (text !== `Report for ${user}\n`) throw new Error(`${user} got ${text}`)
    this.reports++
  }

  async #ask(method: string, path: string, cookie = ''): Promise<{ text: string; cookie: string | undefined }> {
    const headers = { cookie, 'x-id': `${process.hrtime.bigint()}-${this.sent++}` }
    const answer = await fetch(`http://127.0.0.1:${this.#port}${path}`, { method, headers })
    const text = await answer.text()
    if (answer.status === 502) this.cutOff.push(headers['x-id'])
    if (!answer.ok) throw new Error(`${method} /${path.split('/')[1]}: ${answer.status}`)
    return { text, cookie: answer.headers.get('set-cookie')?.split(';')[0] }
  }
}

const needs = { ...skipIfMissing('nginx'), ...(noPostgres !== undefined && { skip: noPostgres }) }

t.test("the guide's web service survives rolling deploys and a database restart behind nginx", needs, async (t) => {
  const database = await postgres()
  t.teardown(() => database.remove())
  const file = serviceFile(t, database.url)
  const ports = [await freePorts(1), await freePorts(1)]
  const all: Script[] = []
  const start = async (i: number): Promise<Script> => {
    const script = new Script(t, file, [String(ports[i]), `:${ports[1 - i]}`])
    all.push(script)
    if (await script.prints(() => script.stdout.includes(' is up'))) return script
    throw new Error(`the service did not start: ${script.stderr}`)
  }
  const running = [await start(0), await start(1)]
  const { port, config } = await guideConfig('docs/server.md', 'nginx', ports)
  await runProxy(t, 'nginx', config, port)

  /** Runs `step` under load, prints the request counts, and returns the failed requests. */
  const underLoad = async (name: string, step: () => Promise<void>): Promise<string[]> => {
    for (const script of all) script.stdout = ''
    const load = new Load(port)
    try {
      await until(() => load.reports > 0)
      await step()
      const { reports } = load
      await until(() => load.reports > reports + visitors / 4)
    } finally {
      await load.end()
    }
    const begun = all.flatMap(({ lines }) => lines.filter((line) => line.startsWith('began ')))
    const repeated = begun.length - new Set(begun).size
    const { sent, failures } = load
    t.comment(`${name}: ${sent} requests, ${failures.length} failed, ${repeated} repeated`, ...new Set(failures))
    t.ok(begun.length > 0 && repeated === 0, `${name}: no POST starts twice`)
    t.strictSame(
      load.cutOff.filter((id) => begun.includes(`began ${id}`)),
      [],
      `${name}: no POST is interrupted once it has started`,
    )
    return failures
  }

  const exits = new Set<number | null>()
  const inDeploys = await underLoad(`${deploys} deploys`, async () => {
    for (let deploy = 0; deploy < deploys; deploy++) {
      for (const [i, old] of running.entries()) {
        old.child.kill('SIGTERM')
        exits.add(await old.ended)
        running[i] = await start(i)
      }
    }
  })
  t.strictSame(
    inDeploys.filter((failure) => !/^POST .*: 502$/.test(failure)),
    [],
  )
  t.ok(inDeploys.length <= maxResets, 'few connections arrive just as a port closes')
  t.strictSame([...exits], [0])
  t.strictSame(
    all.flatMap(({ stderr }) => stderr.match(/.*lost \w+: \d+.*/g) ?? []),
    [],
    'no stop reports a loss',
  )

  const inRestart = await underLoad('a restart of the database', () => database.restart())
  // A database write isn't retried if it may already have been sent, so each visitor can see one failure per process.
  t.ok(inRestart.length <= visitors * running.length, 'only in-flight requests fail')
})
