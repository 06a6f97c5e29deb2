// One rate limit for all processes, as a store for express-rate-limit. Needs `npm install express express-rate-limit`.
// Start it in several shells. Together they answer ten requests a minute:
//
//   node examples/ratelimit.js 9000
//   node examples/ratelimit.js 9001 :9000
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'

/** Each client is counted by one process, and the others ask that one. */
class ClusterStore {
  #work
  #name
  #windowMs = 60_000
  /** The window that ends first comes first. */
  #clients = new Map()
  #withdrawals
  #sweeper

  /** Several limits need different names. */
  constructor(work, name = 'limit') {
    this.#work = work
    this.#name = name
    this.prefix = `${name}:`
    this.#withdrawals = [
      work.serve(name, ({ key, hits }) => this.#count(key, hits)),
      work.serve(`${name}:reset`, ({ key }) => (key === undefined ? this.#clients.clear() : this.#clients.delete(key))),
    ]
    this.#sweeper = setInterval(() => this.#sweep(), 10_000).unref()
  }

  init({ windowMs }) {
    this.#windowMs = windowMs
  }

  get = (key) => this.#ask(String(key), 0)
  increment = (key) => this.#ask(String(key), 1)
  decrement = (key) => this.#ask(String(key), -1)
  resetKey = (key) => this.#reset({ key: String(key) })
  resetAll = () => this.#reset({})

  async shutdown() {
    clearInterval(this.#sweeper)
    await Promise.all(this.#withdrawals.map((withdraw) => withdraw()))
  }

  #ask(key, hits) {
    // a repeated call may count twice: that must never be in the client's favour
    return this.#work.request(this.#name, { key, hits }, { select: { key }, idempotent: hits >= 0, timeout: 2_000 })
  }

  /** Asks all processes, because one that has counted a client before may get it back. */
  async #reset(what) {
    const { missing } = await this.#work.gather(`${this.#name}:reset`, what, { ttl: 2_000 }).result()
    if (missing.length > 0) throw new Error(`reset not confirmed by ${missing.map(({ peer }) => peer).join(', ')}`)
  }

  #count(key, hits) {
    if (this.#clients.get(key)?.resetAt <= Date.now()) this.#clients.delete(key)
    if (hits > 0 && !this.#clients.has(key)) this.#clients.set(key, { hits: 0, resetAt: Date.now() + this.#windowMs })
    const client = this.#clients.get(key)
    if (client === undefined) return undefined
    client.hits = Math.max(0, client.hits + hits)
    return { totalHits: client.hits, resetTime: new Date(client.resetAt) }
  }

  #sweep() {
    for (const [key, { resetAt }] of this.#clients) {
      if (resetAt > Date.now()) break
      this.#clients.delete(key)
    }
  }
}

const [port = '9000', ...seeds] = process.argv.slice(2)
const app = express()
const server = createServer(app)
const peer = new Telepathine(Number(port), seeds, { cluster: 'limit', server })
const work = new Dispatcher(peer)
// until it has joined, a process would count all clients by itself
app.use((request, response, next) => joined.then(() => next(), next))
app.use(rateLimit({ limit: 10, windowMs: 60_000, store: new ClusterStore(work) }))
app.get('/', (request, response) => response.send('welcome\n'))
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
