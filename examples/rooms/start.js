// Chat rooms on three Socket.IO servers. Each room is an entity. Needs `npm install socket.io lmdb`.
//
//   node examples/rooms/start.js          ports 9000 to 9002; an argument gives another first port
//
// Open two of the pages, and write. A page names the process that hosts its room. Kill that one: another takes the room
// over, with its history. The messages are stored in ./rooms-queue, so they also survive a restart of all.
import { fork } from 'node:child_process'
import { join } from 'node:path'

const [first = '9000'] = process.argv.slice(2)
const ports = [0, 1, 2].map((i) => Number(first) + i)
const servers = new Map()
let isStopping = false

function start(port) {
  if (isStopping) return
  const seeds = ports.map((each) => `:${each}`)
  const server = fork(join(import.meta.dirname, 'server.js'), [String(port), ...seeds])
  servers.set(port, server)
  server.on('exit', (code) => {
    if (isStopping) return
    if (code > 0) {
      // a new start would fail as well, as on a port in use
      process.exitCode = code
      return stop()
    }
    console.log(`the server on port ${port} has ended, and starts again in 5 seconds`)
    servers.set(port, { timer: setTimeout(start, 5_000, port) })
  })
}

function stop() {
  isStopping = true
  for (const server of servers.values()) {
    clearTimeout(server.timer)
    if (server.connected) server.disconnect()
  }
}

for (const port of ports) start(port)
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
