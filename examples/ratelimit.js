// One rate limit for all processes, as a store for express-rate-limit. Needs `npm install express express-rate-limit`.
// Start it in several shells. Together they answer ten requests a minute:
//
//   node examples/ratelimit.js 9000
//   node examples/ratelimit.js 9001 :9000
import { createHash } from 'node:crypto'
import { createServer } from 'node:http'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { Telepathine } from 'telepathine'
import { defineEntity, Entities } from 'telepathine/entities'
import { Dispatcher } from 'telepathine/work'

/** Each client is an entity, which counts its requests. */
class ClusterStore {
  #work
  #name
  #clients

  /** Several limits need different names. */
  constructor(work, name = 'limit') {
    this.#work = work
    this.#name = name
    this.prefix = `${name}:`
  }

  init({ windowMs }) {
    this.#clients = new Entities(this.#work, defineEntity(this.#name, {
      idleMS: windowMs,
      // an idle client is deleted. One that moves opens at its next owner, so that it becomes idle there
      close: (client, reason) => (reason === 'idle' ? client.delete() : client.keepOpen()),
      open: (client) => client.keepOpen(false),
      methods: {
        count(client, hits) {
          if (client.state?.resetTime <= Date.now()) client.delete()
          if (hits > 0) client.state ??= { totalHits: 0, resetTime: new Date(Date.now() + windowMs) }
          if (client.state) client.state.totalHits = Math.max(0, client.state.totalHits + hits)
          return client.state
        },
        reset: (client) => client.delete(),
      },
    }))
  }

  get = (key) => this.#client(key).count(0)
  increment = (key) => this.#client(key).count(1)
  decrement = (key) => this.#client(key).count(-1)
  resetKey = (key) => this.#client(key).reset()
  shutdown = () => this.#clients?.stop()

  /** The hash makes a valid key of any text. */
  #client(key) {
    return this.#clients.get(createHash('sha256').update(String(key)).digest('base64'), { timeout: 2_000 })
  }
}

const [port = '9000', ...seeds] = process.argv.slice(2)
const app = express()
const server = createServer(app)
const peer = new Telepathine(Number(port), seeds, { cluster: 'limit', server })
const work = new Dispatcher(peer)
// the join can take longer than the store waits for a count
app.use((request, response, next) => joined.then(() => next(), next))
app.use(rateLimit({ limit: 10, windowMs: 60_000, store: new ClusterStore(work) }))
app.get('/', (request, response) => response.send('welcome\n'))
const joined = peer.start().joined()
await joined
console.log(`${peer.name} is up`)

async function stop() {
  await peer.stop({ grace: 5_000 })
  process.exit()
}
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
