/**
 * Measures requests to an Express server that read or modify an express-session session. Sessions are kept in this
 * library's store or in connect-pg-simple, on one private PostgreSQL server that syncs every commit to disk. This
 * process is the client.
 *
 * ```
 * node --import tsx bench/sessions.ts [--rivals] [one many]
 * ```
 */
import { Agent, get, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import type { SessionsCommands } from './children/sessions.js'
import { callAtMaxRate } from './lib/load-generator.js'
import { spawnChild } from './lib/child.js'
import { runInterleaved, type Contender } from './lib/interleave.js'
import { startPostgres } from './lib/postgres-server.js'
import { readArguments, report, type MetricResult } from './lib/report.js'

const args = readArguments(['one', 'many'])
const roundDurationMs = args.quick ? 200 : 600
const visitorCount = 200
/** Number of warm-up reads and writes per visitor, so that V8 has optimized Express equally for all systems. */
const warmUpRequests = args.quick ? 1 : 4
const agent = new Agent({ keepAlive: true })
const server = await startPostgres()

type Route = 'read' | 'write'

interface Visitor {
  cookie: string
  writes: number
}

/** Sends a request, and checks that the session has counted all of the visitor's writes. */
async function visit(port: number, route: Route, visitor: Visitor): Promise<void> {
  const options = { host: '127.0.0.1', port, path: `/${route}`, agent, headers: { cookie: visitor.cookie } }
  const response = await new Promise<IncomingMessage>((resolve, reject) => get(options, resolve).on('error', reject))
  // Read the whole body, because express-session holds back its last byte until the session store has responded.
  const body = await text(response)
  visitor.cookie ||= response.headers['set-cookie']?.[0]?.split(';')[0] ?? ''
  if (route === 'write') visitor.writes++
  if (body !== `${visitor.writes} writes`) throw new Error(`a session must have ${visitor.writes} writes, got ${body}`)
}

async function startContender(
  system: Parameters<SessionsCommands['listen']>[0],
  inflight: number,
): Promise<Contender<Route>> {
  const child = await spawnChild<SessionsCommands>('sessions')
  const port = await child.call('listen', system, await server.createDatabase())
  const waiting = Array.from({ length: visitorCount }, (): Visitor => ({ cookie: '', writes: 0 }))
  // Give each visitor only one request at a time, because with two concurrent requests, one session save would
  // overwrite the other.
  const visitNext = async (route: Route): Promise<void> => {
    const visitor = waiting.shift()!
    await visit(port, route, visitor).finally(() => waiting.push(visitor))
  }
  const rate = async (route: Route): Promise<number> => {
    const { perSecond, failures } = await callAtMaxRate(() => visitNext(route), inflight, roundDurationMs)
    const [failure] = Object.keys(failures)
    if (failure !== undefined) throw new Error(`requests failed: ${failure}`)
    return perSecond
  }
  for (let i = 0; i < warmUpRequests; i++) {
    for (const route of ['write', 'read'] as const) await Promise.all(waiting.map((each) => visit(port, route, each)))
  }
  return { measure: async () => ({ read: await rate('read'), write: await rate('write') }), processes: [child] }
}

const results: MetricResult[] = []
for (const [part, inflight] of Object.entries({ one: 1, many: 64 })) {
  if (!args.runsPart(part)) continue
  const starters = (['ours', 'pgSessions', 'pgSessionsUntouched'] as const).map(
    (system) => [system, () => startContender(system, inflight)] as const,
  )
  const columns = await runInterleaved<Route>(args, Object.fromEntries(starters), {
    rounds: args.repetitions ?? 5,
    warmUps: 2,
  })
  for (const id of ['read', 'write'] as const) {
    results.push({
      id,
      name: `requests that ${id}, ${inflight} at a time`,
      unit: '1/s',
      better: 'more',
      ...columns(id),
    })
  }
}
await server.end()
report('sessions', results, args)
process.exit()
