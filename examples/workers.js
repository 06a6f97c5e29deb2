// A web server with a process for each core, which form a cluster. Either of these starts it:
//
//   node examples/workers.js
//   pm2 start examples/workers.js -i max
//
// The processes share port 8080 for the web. Each is a peer with a port of its own, which the system chooses. They find
// each other through port 9000, which one of them takes. When that one ends, its successor takes the port.
import cluster from 'node:cluster'
import { createServer } from 'node:http'
import { availableParallelism } from 'node:os'
import { Telepathine } from 'telepathine'

const { WEB_PORT = '8080', PORT = '9000', WORKERS = availableParallelism() } = process.env

// pm2 starts the processes itself
if (cluster.isPrimary && process.env.NODE_APP_INSTANCE === undefined) startWorkers()
else await serve()

function startWorkers() {
  let isLeaving = false
  for (let i = 0; i < Number(WORKERS); i++) cluster.fork()
  // the pause keeps a worker that cannot start from taking a whole core
  cluster.on('exit', () => isLeaving || setTimeout(() => isLeaving || cluster.fork(), 1_000))
  for (const signal of ['SIGINT', 'SIGTERM']) {
    process.once(signal, () => {
      isLeaving = true
      // `cluster.disconnect()` would wait for the slowest client
      for (const worker of Object.values(cluster.workers)) worker.process.kill()
    })
  }
}

async function serve() {
  const join = (port) => new Telepathine(port, [`:${PORT}`], { cluster: 'workers', stopOnSignals: true }).start().ready()
  const peer = await join(Number(PORT)).catch(() => join(0))
  await peer.joined()
  const visits = peer.counter('visits')

  const server = createServer((request, response) => {
    visits.add()
    response.end(`process ${process.pid} of ${peer.livePeers().length + 1}, visit ${visits.value}\n`)
  })
  server.listen(Number(WEB_PORT), '127.0.0.1', () => console.log(`process ${process.pid} is up`))
}
