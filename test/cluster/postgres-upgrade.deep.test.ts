/**
 * Upgrades four peers from the previous release to the current version and back, one at a time, while they run jobs and
 * share a lock and a store.
 */
import { join } from 'node:path'
import pg from 'pg'
import t from 'tap'
import * as presentCore from '../../lib/index.js'
import * as presentWork from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres, sql } from '../queue/fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)

type Release = Pick<typeof presentCore, 'Telepathine'> & Pick<typeof presentWork, 'Dispatcher' | 'openQueue'>

const lib = join(await releasedPackage(), 'dist/lib')
const old = { ...(await import(join(lib, 'index.js'))), ...(await import(join(lib, 'work/index.js'))) } as Release
const present: Release = { ...presentCore, ...presentWork }

for (const [creator, first] of Object.entries({ 'the previous release': old, 'this release': present })) {
  const title = `jobs, groups, locks and stores survive an upgrade and a rollback, on a schema created by ${creator}`
  t.test(title, { skip: noPostgres ?? false }, async (t) => {
    const server = await postgres()
    const pool = new pg.Pool({ connectionString: server.url })
    t.teardown(() => pool.end().then(() => server.remove()))
    await (await first.openQueue(server.url)).close()
    const runs = new Map<string, number>()
    const faults: string[] = []
    const runningGroups = new Set<number>()
    let [rounds, holders, lastToken] = [0, 0, 0]

    /** Starts a peer that generates load. Resolves to a function that stops it. */
    const start = async ({ Telepathine, Dispatcher, openQueue }: Release): Promise<() => Promise<void>> => {
      const queue = await openQueue(server.url)
      const peer = new Telepathine(0, () => queue.peers())
      const work = new Dispatcher(peer, { queue })
      const run = ({ id, needs = [] }: { id: string; needs?: string[] }): void => {
        if (needs.some((other) => !runs.has(other))) faults.push(`${id} ran before a predecessor`)
        runs.set(id, (runs.get(id) ?? 0) + 1)
      }
      work.serve('run', run, { durable: true, concurrency: 8 })
      const runInGroup = async (group: number): Promise<void> => {
        if (runningGroups.has(group) || runningGroups.size === 2) faults.push(`group ${group} exceeded a limit`)
        runningGroups.add(group)
        await queue.store<number>('counts').update('jobs', (count = 0) => count + 1)
        runningGroups.delete(group)
      }
      work.serve('grouped', runInGroup, { durable: true, concurrency: 8 })
      await peer.start().ready()
      await work.limit('grouped', { concurrency: 2, groupConcurrency: 1 })
      const round = async (n: number): Promise<void> => {
        const needs = [0, 1, 2, 3].map((part) => `${n} part ${part}`)
        const after = await Promise.all(needs.map((id, at) => work.enqueue('run', { id }, { key: id, delay: 5 * at })))
        const client = await pool.connect()
        await client.query('begin')
        const sum = await work.enqueue('run', { id: `${n} sum`, needs }, { after, client })
        await client.query('commit').finally(() => client.release())
        const cancelled = await work.enqueue('run', { id: `${n} cancelled` }, { delay: 600_000 })
        const doomed = await work.enqueue('run', { id: `${n} doomed` }, { after: [sum, cancelled] })
        await work.cancel(cancelled)
        await queue.lock('shared', async ({ token }) => {
          if (holders++ > 0 || token <= lastToken) faults.push(`the lock had the token ${token} after ${lastToken}`)
          lastToken = token
          await pool.query('select').finally(() => holders--)
        })
        await work.outcome(await work.enqueue('grouped', n % 3, { group: `tenant ${n % 3}` }), { timeout: 60_000 })
        await work.outcome(sum, { timeout: 60_000 })
        const code = await work.outcome(doomed, { timeout: 60_000 }).catch((error: { code: string }) => error.code)
        if (code !== 'ERR_ABORTED') faults.push(`${n} doomed ended with ${String(code)}`)
      }
      const stopped = new AbortController()
      const load = async (): Promise<void> => {
        while (!stopped.signal.aborted) await round(rounds++).catch((error: unknown) => faults.push(String(error)))
      }
      const loads = [load(), load()]
      return async () => {
        stopped.abort()
        await Promise.all(loads)
        await work.stop()
        await queue.close()
        await peer.stop()
      }
    }
    const someRounds = (): Promise<void> => {
      const goal = rounds + 30
      return until(() => rounds >= goal)
    }

    const stops = await Promise.all([old, old, old, old].map(start))
    for (const release of [present, old]) {
      for (const [at, stop] of stops.entries()) {
        await someRounds()
        await stop()
        stops[at] = await start(release)
      }
    }
    await someRounds()
    await Promise.all(stops.map((stop) => stop()))
    t.strictSame(faults, [])
    t.strictSame([runs.size, new Set(runs.values())], [5 * rounds, new Set([1])], `${rounds} rounds`)
    await using queue = await present.openQueue(server.url)
    t.equal(await queue.store('counts').get('jobs'), rounds)
    t.strictSame(await sql(server.url, `select token from telepathine.jobs where outcome is null`), [])
  })
}
