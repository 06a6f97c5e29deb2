// One server of the chat rooms; start.js starts three. It needs no Socket.IO adapter: a room sends its own events.
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { Server } from 'socket.io'
import { Telepathine } from 'telepathine'
import { defineEntity, Entities } from 'telepathine/entities'
import { Dispatcher, openQueue } from 'telepathine/work'

const Room = defineEntity('room', {
  state: () => ({ messages: [] }),
  methods: {
    read: (room) => ({ messages: room.state.messages, host: peer.name, pid: process.pid }),
    post(room, { id, name, text }) {
      const { messages } = room.state
      // a page sends a message again until it is confirmed
      if (messages.some((message) => message.id === id)) return
      const message = { number: (messages.at(-1)?.number ?? 0) + 1, id, name, text }
      room.state.messages = [...messages, message].slice(-100)
      room.emit(message)
    },
  },
})

const [port = '9000', ...seeds] = process.argv.slice(2)
const page = readFileSync(new URL('page.html', import.meta.url))
const server = createServer((request, response) => {
  response.writeHead(200, { 'content-type': 'text/html; charset=utf-8' }).end(page)
})
const io = new Server(server)
const queue = await openQueue('file:./rooms-queue')
const peer = new Telepathine(Number(port), seeds, { cluster: 'rooms', server, stopOnSignals: true })
const work = new Dispatcher(peer, { queue })
const rooms = new Entities(work, Room)

const isText = (value, lengthMax) => typeof value === 'string' && value !== '' && value.length <= lengthMax

io.use((socket, next) => {
  const { room } = socket.handshake.auth
  next(isText(room, 100) && room.isWellFormed() ? undefined : new Error('a room needs a name of 1 to 100 characters'))
})

io.on('connection', async (socket) => {
  const key = socket.handshake.auth.room
  const room = rooms.get(key, { timeout: 10_000 })
  // the page connects again, reads the history, and repeats its unconfirmed message
  const reconnect = (error) => {
    if (!socket.connected) return
    console.error(`room ${JSON.stringify(key)}: ${error.message}`)
    socket.conn.close()
  }
  socket.on('post', (message, answer) => {
    if (typeof answer !== 'function') return
    const { id, name, text } = message ?? {}
    if (isText(id, 40) && isText(name, 40) && isText(text, 1_000)) {
      room.post({ id, name, text }).then(() => answer(), reconnect)
    } else {
      answer('a message needs a name of 1 to 40 characters, and a text of 1 to 1,000')
    }
  })
  try {
    const sendHistory = async () => socket.emit('history', await room.read())
    const events = rooms.listen(key, { onMissed: sendHistory })
    socket.on('disconnect', () => events.return())
    await events.ready
    await sendHistory()
    for await (const message of events) socket.emit('message', message)
  } catch (error) {
    reconnect(error)
  }
})

await peer.start().ready()
// If start.js exits, hand off the clients and rooms as on a signal.
const stop = () => process.emit('SIGTERM')
process.once('disconnect', stop)
if (process.connected === false) stop()
else console.log(`http://${peer.name}/ is process ${process.pid}`)
