import { Agent, get, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { seededRandom } from '../../lib/common/pure/random.js'
import { findLinearizationFailure, type Operation } from '../search/entities/linearizable.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres, type PostgresServer } from '../queue/fixtures/postgres.js'
import { times } from '../queue/fixtures/store-contract.js'
import { folder } from '../work/fixtures/queued.js'

const rounds = 1_000
const clients = 10
const agent = new Agent({ keepAlive: true })
t.teardown(() => agent.destroy())
t.setTimeout(fileTimeoutMs)

/** A child process that runs `fixtures/store-server.ts`. */
class WebServer {
  readonly script: Script

  private constructor(script: Script) {
    this.script = script
  }

  static async start(t: Test, url: string): Promise<WebServer> {
    const script = new Script(t, 'test/cluster/fixtures/store-server.ts', [url])
    if (!(await script.prints((lines) => lines.length > 0))) throw new Error(script.stderr)
    return new WebServer(script)
  }

  async ask(path: string, cookie = ''): Promise<{ body: unknown; cookie: string }> {
    const options = { host: '127.0.0.1', port: this.script.lines[0], path, agent, headers: { cookie } }
    const response = await new Promise<IncomingMessage>((resolve, reject) => get(options, resolve).on('error', reject))
    const body = await text(response)
    if (response.statusCode === 429) return { body: false, cookie }
    if (response.statusCode !== 200) throw new Error(body)
    return { body: JSON.parse(body), cookie: response.headers['set-cookie']?.[0]?.split(';')[0] ?? cookie }
  }
}

async function webRounds(t: Test, servers: readonly WebServer[]): Promise<void> {
  const counts = { missingLogins: 0, undoneLogouts: 0, tokensNotTakenOnce: 0, allowed: 0 }
  const round = async (number: number): Promise<void> => {
    const [one, other] = (number % 2 === 0 ? servers : servers.toReversed()) as [WebServer, WebServer]
    const { cookie } = await one.ask('/login')
    if ((await other.ask('/me', cookie)).body !== 'anna') counts.missingLogins++
    // Race the logout against a request that either renews the session (`/me`) or saves it (`/visit`).
    await Promise.all([other.ask(number % 4 < 2 ? '/me' : '/visit', cookie), one.ask('/logout', cookie)])
    if ((await other.ask('/me', cookie)).body !== null) counts.undoneLogouts++
    await one.ask(`/set/token${number}/1`)
    const takes = await Promise.all(servers.map((server) => server.ask(`/swap/token${number}/1/0`)))
    if (takes.filter(({ body }) => body === 1).length !== 1) counts.tokensNotTakenOnce++
    if ((await one.ask('/limited')).body === true) counts.allowed++
  }
  let next = 0
  await Promise.all(
    times(clients, async () => {
      while (next < rounds) await round(next++)
    }),
  )
  t.same(counts, { missingLogins: 0, undoneLogouts: 0, tokensNotTakenOnce: 0, allowed: 500 })
}

/**
 * Runs clients on all servers that read and write one key before, during and after `fault`. Returns the history of
 * their operations.
 */
async function historyOf(key: string, servers: readonly WebServer[], fault: () => Promise<void>): Promise<Operation[]> {
  const history: Operation[] = []
  let [ids, time, seen, endAt] = [0, 0, 0, Infinity]
  const act = async (server: WebServer, kind: string): Promise<boolean> => {
    const [id, from, expected] = [++ids, ++time, seen]
    const path = ['', kind, key, ...({ swap: [expected, id], set: [id] }[kind] ?? [])].join('/')
    const write = { id, from, found: kind === 'swap' ? expected : Number.NaN, left: kind === 'delete' ? 0 : id }
    const answer = await server.ask(path).catch(() => undefined)
    if (answer === undefined) {
      if (kind !== 'get') history.push({ ...write, to: Infinity })
      return false
    }
    const found = Number(answer.body)
    const isRead = kind === 'get' || (kind === 'swap' && found !== expected) || answer.body === false
    history.push({ ...write, to: ++time, ...(isRead && { found, left: found }) })
    seen = isRead ? found : write.left
    return true
  }
  const kinds = ['get', 'get', 'swap', 'swap', 'swap', 'set', 'delete']
  const running = times(3 * servers.length, async (at) => {
    const [server, random] = [servers[at % servers.length] as WebServer, seededRandom(at)]
    const isDue = () => ids < Math.min(endAt, 1_000)
    // A client stops at its first failure, because each operation with an unknown outcome doubles the search space of
    // the linearizability check.
    while (isDue() && (await act(server, kinds[Math.floor(random.unit() * kinds.length)] as string)));
  })
  await until(() => ids > 200)
  await fault()
  endAt = ids + 100
  await Promise.all(running)
  const survivor = servers.findLast(({ script }) => script.child.signalCode === null) as WebServer
  await until(() => act(survivor, 'get'))
  return history
}

async function kills(t: Test, url: string, servers: WebServer[], database?: PostgresServer): Promise<void> {
  const check = (history: readonly Operation[]): void => {
    t.equal(findLinearizationFailure(history), undefined, `${history.length} operations`)
    const early = history.find(({ to, left }) => to < Infinity && left > 0) as Operation
    const stale = { id: 0, from: 1e9, to: 1e9, found: early.left, left: early.left }
    t.ok(findLinearizationFailure([...history, stale]), 'the check would notice a stale read')
  }
  for (let kill = 0; kill < 3; kill++) {
    const { script } = servers[0] as WebServer
    check(
      await historyOf(`k${kill}`, servers, async () => {
        script.child.kill('SIGKILL')
        await script.ended
      }),
    )
    servers.shift()
    servers.push(await WebServer.start(t, url))
  }
  if (database === undefined) return
  check(
    await historyOf('database', servers, async () => {
      await database.kill()
      await database.start()
    }),
  )
}

async function onTwoProcesses(t: Test, url: string, database?: PostgresServer): Promise<void> {
  const servers = [await WebServer.start(t, url), await WebServer.start(t, url)]
  await t.test('sessions, one-time tokens and rate limits are consistent across two processes', (t) =>
    webRounds(t, servers),
  )
  await t.test('operations remain linearizable when processes are killed', (t) => kills(t, url, servers, database))
}

t.test('stores in a file queue are consistent across processes', async (t) =>
  onTwoProcesses(t, `file://${await folder(t)}`),
)

t.test('stores on PostgreSQL are consistent across processes', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  await onTwoProcesses(t, server.url, server)
})
