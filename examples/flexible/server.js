// rate-limiter-flexible for all processes. Needs `npm install express rate-limiter-flexible lmdb`.
// Start it in several shells. Together they answer five requests a minute, and then block the client for ten minutes:
//
//   node examples/flexible/server.js 9000
//   node examples/flexible/server.js 9001
import express from 'express'
import { openQueue } from 'telepathine/work'
import { RateLimiterStore } from './limiter.js'

const [port = '9000'] = process.argv.slice(2)
// for several machines, set QUEUE to a postgres:// URL
const queue = await openQueue(process.env.QUEUE ?? 'file:./queue')
const limiter = new RateLimiterStore({
  storeClient: queue.store('points'),
  points: 5,
  duration: 60,
  blockDuration: 600,
})

const app = express().get('/', (request, response, next) => {
  limiter.consume(request.ip).then(
    ({ remainingPoints }) => response.send(`${remainingPoints} left\n`),
    // The limiter rejects with an Error if the store fails, and otherwise with the count.
    (refusal) => {
      if (refusal instanceof Error) next(refusal)
      else response.set('Retry-After', `${Math.ceil(refusal.msBeforeNext / 1_000)}`).sendStatus(429)
    },
  )
})
const server = app.listen(Number(port), '127.0.0.1', (error) => {
  if (error) throw error
  console.log(`127.0.0.1:${server.address().port} is up`)
})

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => server.close(() => queue.close()))
