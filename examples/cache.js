// One cache for all processes. A value is computed by one process, once, and the others ask that one. Start it in
// several shells, and open http://127.0.0.1:9000/tea and http://127.0.0.1:9001/tea:
//
//   node examples/cache.js 9000
//   node examples/cache.js 9001 :9000
//   curl -X DELETE http://127.0.0.1:9000/tea          drops one price; /prices drops all
import { randomUUID } from 'node:crypto'
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { Telepathine } from 'telepathine'
import { defineEntity, Entities } from 'telepathine/entities'
import { Dispatcher } from 'telepathine/work'

/** `compute(key)` returns a value that all processes share for `lifetimeMS`. Each key and each tag is an entity. */
function createCache(work, name, compute, { lifetimeMS = 60_000 } = {}) {
  const entries = new Entities(work, defineEntity(name, {
    idleMS: lifetimeMS,
    // an idle entry is deleted. One that moves opens at its next owner, so that it becomes idle there
    close: (entry, reason) => (reason === 'idle' ? entry.delete() : entry.keepOpen()),
    open: (entry) => entry.keepOpen(false),
    methods: {
      async read(entry, key, stamps) {
        if (entry.state?.stamps !== stamps || entry.state.expiresAt <= Date.now()) {
          entry.state = { stamps, value: await compute(key), expiresAt: Date.now() + lifetimeMS }
        }
        return entry.state.value
      },
      /** A dropped tag gets a new stamp, which no cached value has. */
      stamp: (tag) => (tag.state ??= randomUUID()),
      drop: (entry) => entry.delete(),
    },
  }))
  return {
    async get(key, tags = []) {
      const stamps = await Promise.all(tags.map((tag) => entries.get(`tag ${tag}`).stamp()))
      return entries.get(`key ${key}`).read(key, stamps.sort().join())
    },
    /** Removes `{ key }`, or all values with `{ tag }`. */
    drop: async ({ key, tag }) => entries.get(tag === undefined ? `key ${key}` : `tag ${tag}`).drop(),
  }
}

const [port = '9000', ...seeds] = process.argv.slice(2)
const server = createServer(async (request, response) => {
  const key = request.url.slice(1)
  response.setHeader('content-type', 'text/plain; charset=utf-8')
  try {
    if (request.method === 'DELETE') await prices.drop(key === 'prices' ? { tag: key } : { key })
    response.end(request.method === 'DELETE' ? '' : `${await prices.get(key, ['prices'])}\n`)
  } catch (error) {
    console.error(`${request.method} ${request.url}: ${error.message}`)
    if (error.code === 'ERR_KEY') response.writeHead(414).end('the name is too long\n')
    else response.writeHead(503).end('try again later\n')
  }
})
const peer = new Telepathine(Number(port), seeds, { cluster: 'cache', server, stopOnSignals: true })
const work = new Dispatcher(peer)
const prices = createCache(work, 'prices', async (product) => {
  console.log(`computes the price of ${product}`)
  await sleep(1_000)
  return `${product} costs ${Math.ceil(Math.random() * 1e6)}`
})
await peer.start().joined()
console.log(`${peer.name} is up`)
