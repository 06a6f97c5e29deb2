// Messages for a topic, which only the processes with subscribers receive. Start it in several shells:
//
//   node examples/topics.js 9000
//   node examples/topics.js 9001 :9000
//   curl -N http://127.0.0.1:9000/news                subscribes
//   curl -d hello http://127.0.0.1:9001/news          publishes
import { createServer } from 'node:http'
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'

/** A process serves a topic while it has a subscriber, so all publishers know where to send. */
function createTopics(work, prefix = 'topic:') {
  const topics = new Map()
  return {
    /** Calls `handler(message)` for each message of the topic. Returns a function that ends the subscription. */
    subscribe(topic, handler) {
      if (!topics.has(topic)) {
        const all = new Set()
        const withdraw = work.serve(prefix + topic, (message) => all.forEach((deliver) => void deliver(message)))
        topics.set(topic, { all, withdraw })
      }
      const { all, withdraw } = topics.get(topic)
      const deliver = (message) => Promise.resolve(message).then(handler).catch(console.error)
      all.add(deliver)
      return () => {
        if (!all.delete(deliver) || all.size > 0) return
        topics.delete(topic)
        void withdraw()
      }
    },
    /** Resolves when all subscribed processes have accepted the message. Rejects if one may have missed it. */
    async publish(topic, message) {
      const name = prefix + topic
      // `select: 'all'` would report only the first failure, which may be a harmless one
      const pushes = work.workers(name).map(({ peer }) => work.push(name, message, { target: peer }))
      for (const { reason } of await Promise.allSettled(pushes)) {
        const hasUnsubscribed = reason?.code === 'ERR_NO_WORKER' || reason?.code === 'ERR_DRAINING'
        if (reason !== undefined && !hasUnsubscribed) throw reason
      }
    },
  }
}

const [port = '9000', ...seeds] = process.argv.slice(2)
const server = createServer(async (request, response) => {
  const topic = request.url.slice(1)
  const refuse = (status, why) => void response.writeHead(status, { 'content-type': 'text/plain' }).end(`${why}\n`)
  if (!/^[\w.:-]{1,100}$/.test(topic)) return refuse(400, 'topic must have 1 to 100 letters, digits or _.:-')
  try {
    if (request.method === 'GET') return follow(topic, request, response)
    if (request.method !== 'POST') return refuse(405, 'method must be GET or POST')
    if (!(request.headers['content-length'] <= 65_536)) return refuse(413, 'content-length must be at most 65536')
    const message = Buffer.concat(await request.toArray()).toString()
    await joined
    await topics.publish(topic, message)
    response.writeHead(204).end()
  } catch (error) {
    refuse(503, error.message)
  }
})

function follow(topic, { socket }, response) {
  const unsubscribe = topics.subscribe(topic, (message) => {
    // the messages for a client that does not read would fill the memory
    if (response.writableLength > 4_000_000) socket.destroy()
    else response.write(`data: ${JSON.stringify(message)}\n\n`)
  })
  socket.setKeepAlive(true, 15_000).once('close', unsubscribe)
  response.writeHead(200, { 'content-type': 'text/event-stream' }).flushHeaders()
}

const peer = new Telepathine(Number(port), seeds, { cluster: 'topics', server, stopOnSignals: { grace: 2_000 } })
const topics = createTopics(new Dispatcher(peer))
const joined = peer.start().joined()
await joined
console.log(`${peer.name} is up`)
