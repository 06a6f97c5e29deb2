// One rate limit for all processes. Needs `npm install express express-rate-limit lmdb`.
// Start it in several shells. Together they answer ten requests a minute:
//
//   node examples/ratelimit.js 9000
//   node examples/ratelimit.js 9001
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { rateLimitStore } from 'telepathine/stores'
import { openQueue } from 'telepathine/work'

const [port = '9000'] = process.argv.slice(2)
// for several machines, set QUEUE to a postgres:// URL
const queue = await openQueue(process.env.QUEUE ?? 'file:./queue')

const app = express()
app.use(rateLimit({ limit: 10, windowMs: 60_000, store: rateLimitStore(queue.store('limit')) }))
app.get('/', (request, response) => response.send('welcome\n'))
const server = app.listen(Number(port), '127.0.0.1', (error) => {
  if (error) throw error
  console.log(`127.0.0.1:${port} is up`)
})

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => server.close(() => queue.close()))
