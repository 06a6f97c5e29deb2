// Sessions, a rate limit, a debounced job and Socket.IO on several processes, without Redis.
// Needs `npm install express@5 express-session express-rate-limit socket.io`, and `lmdb` or `pg`.
//
//   node examples/notes/server.js 9000 :9000 :9001              in the folder ./notes-queue
//   node examples/notes/server.js 9001 :9000 :9001
//
//   DATABASE_URL=postgres://… node examples/notes/server.js 9000     the processes meet through the database
//
// Log in on one port, and type on the other. All pages show the note a second after the last key.
import { randomUUID } from 'node:crypto'
import { createServer } from 'node:http'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import { Server } from 'socket.io'
import { Telepathine } from 'telepathine'
import { createAdapter } from 'telepathine/socket.io'
import { rateLimitStore, sessionStore } from 'telepathine/stores'
import { Dispatcher, openQueue } from 'telepathine/work'

const [port = '9000', ...seeds] = process.argv.slice(2)
const { DATABASE_URL } = process.env
const queue = await openQueue(DATABASE_URL || 'file:./notes-queue', { name: 'notes' })
const app = express()
const server = createServer(app)
const options = { cluster: 'notes', server, stopOnSignals: true }
const peer = new Telepathine(Number(port), DATABASE_URL ? () => queue.peers() : seeds, options)
const io = new Server(server, { adapter: createAdapter(peer) })
const work = new Dispatcher(peer, { queue })
const notes = queue.store('notes')

// the first process chooses the secret for all
const secret = await queue.store('settings').update('secret', (old) => old ?? randomUUID())
const store = sessionStore(session, queue.store('sessions'))
const logins = rateLimit({ limit: 5, windowMs: 600_000, store: rateLimitStore(queue.store('logins')) })
const isText = (value, lengthMax) => typeof value === 'string' && value.length <= lengthMax && value.isWellFormed()

app.get('/', (request, response) => response.sendFile('page.html', { root: import.meta.dirname }))
app.use(express.json(), session({ store, secret, resave: false, saveUninitialized: false, cookie: { sameSite: 'lax' } }))

app.get('/notes', async (request, response) => {
  const names = []
  for await (const name of notes.keys()) if (names.push(name) === 100) break
  const texts = await Promise.all(names.map((name) => notes.get(name)))
  response.json({ user: request.session.user, notes: names.map((name, at) => ({ name, text: texts[at] })) })
})

app.post('/login', logins, (request, response, next) => {
  const name = request.body?.name
  if (!name || !isText(name, 40)) return response.status(400).send('A name has 1 to 40 characters.')
  return request.session.regenerate((error) => {
    if (error) return next(error)
    request.session.user = name // a real application checks a password first
    return response.end()
  })
})

app.post('/logout', (request, response, next) => {
  request.session.destroy((error) => (error ? next(error) : response.end()))
})

app.post('/draft', async (request, response) => {
  const [name, text] = [request.session.user, request.body?.text]
  if (name === undefined) return response.status(401).send('Log in first.')
  if (!isText(text, 1_000)) return response.status(400).send('A note has up to 1,000 characters.')
  await work.enqueue('publish', { name, text }, { dedupe: name, replace: true, delay: 1_000 })
  return response.end()
})

async function publish({ name, text }) {
  await notes.set(name, text)
  io.emit('changed')
  console.log(`published ${JSON.stringify(text)}`)
}
work.serve('publish', publish, { durable: true })

await peer.start().ready()
console.log(`http://${peer.name}/ is up`)
