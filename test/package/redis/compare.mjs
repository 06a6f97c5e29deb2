// Runs a scenario on Redis, on the embedded queue and on PostgreSQL, and compares the results.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { after, test } from 'node:test'
import { createClient } from 'redis'
import { openQueue } from 'telepathine/work'

const twice = (open) => Promise.all([open(), open()])
const clients = await twice(() => createClient({ url: process.env.REDIS }).connect())
const engines = {
  folder: await twice(() => openQueue('file:./queue')),
  PostgreSQL: await twice(() => openQueue(process.env.QUEUE)),
}
after(() => Promise.all([clients, ...Object.values(engines)].flat().map((it) => it.close())))

/**
 * Defines a test that expects the same result from Redis and from each telepathine store. `scenario` receives two
 * connections to the same empty namespace, as two processes would have. A connection is `{ client, name }` for Redis,
 * and `{ store, name }` otherwise. If the guide documents a difference, pass the two expected results as `difference`.
 */
export function compare(title, scenario, difference) {
  void test(title, { timeout: 120_000 }, async (t) => {
    const name = randomUUID()
    const onRedis = await scenario(
      clients.map((client) => ({ client, name })),
      t,
    )
    assert.notEqual(onRedis, undefined)
    if (difference !== undefined) assert.deepEqual(onRedis, difference.redis)
    for (const [engine, queues] of Object.entries(engines)) {
      const result = await scenario(
        queues.map((queue) => ({ store: queue.store(name), name })),
        t,
      )
      assert.deepEqual({ engine, result }, { engine, result: difference === undefined ? onRedis : difference.store })
    }
  })
}

/**
 * Starts the Express apps. Resolves to a function that sends a request to each app in turn, and keeps the cookie
 * between requests as a browser would.
 */
export async function browse(t, apps) {
  const servers = apps.map((app) => app.listen(0, '127.0.0.1'))
  await Promise.all(servers.map((server) => once(server, 'listening')))
  t.after(() => servers.forEach((server) => server.close().closeAllConnections()))
  let [turn, cookie] = [0, '']
  return async (path) => {
    const url = `http://127.0.0.1:${servers[turn++ % servers.length].address().port}${path}`
    const response = await fetch(url, { headers: { cookie }, redirect: 'manual' })
    const { status, headers } = response
    cookie = headers.get('set-cookie')?.split(';')[0] ?? cookie
    const left = headers.get('x-ratelimit-remaining')
    return { path, status, left, setsCookie: headers.has('set-cookie'), text: await response.text() }
  }
}

export async function inTurn(items, run) {
  const results = []
  for (const item of items) results.push(await run(item, results.length))
  return results
}

/** Polls `holds` until it returns true, and then resolves to true. Rejects if the test times out first. */
export async function until(t, holds) {
  while (!(await holds())) await new Promise((resolve) => setImmediate(resolve)).then(() => t.signal.throwIfAborted())
  return true
}
