// One cache for all processes. A value is computed by one process, once, and the others ask that one. Start it in
// several shells, and open http://127.0.0.1:9000/tea and http://127.0.0.1:9001/tea:
//
//   node examples/cache.js 9000
//   node examples/cache.js 9001 :9000
//   curl -X DELETE http://127.0.0.1:9000/tea          drops one price; /prices drops all
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'

/** `compute(key)` returns a value that all processes share for `lifetimeMS`. Each keeps its newest `entriesMax`. */
function createCache(work, name, compute, { lifetimeMS = 60_000, entriesMax = 10_000 } = {}) {
  /** The oldest comes first. */
  const entries = new Map()
  work.serve(name, ({ key, tags }) => {
    for (const [each, { expiresAt }] of entries) {
      if (expiresAt > performance.now() && (entries.size < entriesMax || entries.has(key))) break
      entries.delete(each)
    }
    if (!entries.has(key)) {
      const value = Promise.resolve(key).then(compute)
      value.catch(() => entries.get(key)?.value === value && entries.delete(key)) // the next request tries again
      entries.set(key, { value, tags: new Set(), expiresAt: performance.now() + lifetimeMS })
    }
    const entry = entries.get(key)
    for (const tag of tags) entry.tags.add(tag)
    return entry.value
  }, { concurrency: 100_000 }) // callers that wait for a slow key must not block the other keys
  work.serve(`${name}:drop`, ({ key, tag }) => {
    entries.delete(key)
    if (tag !== undefined) for (const [each, { tags }] of entries) if (tags.has(tag)) entries.delete(each)
  })
  return {
    /** The value of a key, which `drop({ tag })` can remove by one of its tags. Rejects if the computation fails. */
    get: (key, tags = []) => work.request(name, { key, tags }, { select: { key: String(key) }, idempotent: true }),
    /** Removes `{ key }` or `{ tag }` everywhere. Rejects if a live process does not confirm it. */
    async drop(what) {
      const { missing } = await work.gather(`${name}:drop`, what).result()
      if (missing.length > 0) throw new Error(`drop not confirmed by ${missing.map(({ peer }) => peer).join(', ')}`)
    },
  }
}

const [port = '9000', ...seeds] = process.argv.slice(2)
const server = createServer(async (request, response) => {
  const key = request.url.slice(1)
  response.setHeader('content-type', 'text/plain; charset=utf-8')
  try {
    await joined
    if (request.method === 'DELETE') await prices.drop({ key, tag: key })
    response.end(request.method === 'DELETE' ? '' : `${await prices.get(key, ['prices'])}\n`)
  } catch (error) {
    console.error(`${request.method} ${request.url}: ${error.message}`)
    response.writeHead(503).end('try again later\n')
  }
})
const peer = new Telepathine(Number(port), seeds, { cluster: 'cache', server })
const work = new Dispatcher(peer)
const prices = createCache(work, 'prices', async (product) => {
  console.log(`computes the price of ${product}`)
  await sleep(1_000)
  return `${product} costs ${Math.ceil(Math.random() * 1e6)}`
})
const joined = peer.start().joined()
await joined
console.log(`${peer.name} is up`)

async function stop() {
  // requests under way still need the peer, and a busy connection must not bring new ones for ever
  server.prependListener('request', (request, response) => response.setHeader('connection', 'close'))
  await Promise.race([new Promise((closed) => server.close(closed)), sleep(5_000)])
  server.closeAllConnections()
  await work.stop({ grace: 5_000 })
  await peer.stop()
  process.exit()
}
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
