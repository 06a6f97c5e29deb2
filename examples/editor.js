// A Yjs server for collaborative editing that you can run more than once. It works with Hocuspocus 3 and 4, and needs
// `npm install @hocuspocus/server yjs lmdb`. Start it in several shells, from the same directory:
//
//   node examples/editor.js 9000
//   node examples/editor.js 9001 :9000
//
// Connect a client to any of them:
//
//   new HocuspocusProvider({ url: 'ws://127.0.0.1:9000', name: 'notes', document })
import { setTimeout as sleep } from 'node:timers/promises'
import { Server } from '@hocuspocus/server'
import { Telepathine } from 'telepathine'
import { pubsub } from 'telepathine/pubsub'
import { Dispatcher, openQueue } from 'telepathine/work'
import * as Y from 'yjs'

/** The Yjs origin of updates that come from another server or from the store. They aren't published again. */
const remote = 'remote'
/** The open documents by name. Unlike Hocuspocus's own map, this includes the ones that are still loading. */
const documents = new Map()
/** The documents that may contain edits that the store lacks. */
const unsaved = new WeakSet()
let lastPublish
let isStopping = false
let isQueueClosed = false

const server = new Server({
  async onLoadDocument({ documentName, document }) {
    // Register the document first, so that it receives the edits that are published while it catches up.
    documents.set(documentName, document)
    unsaved.add(document)
    document.on('update', () => unsaved.add(document))
    document.on('destroy', () => documents.delete(documentName))
    try {
      await peer.joined()
      await catchUp(document)
    } catch (error) {
      document.destroy() // Hocuspocus 3 doesn't do this, and the document's timer would keep the process running.
      throw error
    }
  },
  async afterLoadDocument(payload) {
    // Schedule a save, because the server that supplied the latest edits might crash before it saves them.
    void payload.instance.storeDocumentHooks(payload.document, payload)
  },
  async onChange({ documentName, update, transactionOrigin }) {
    if (transactionOrigin === remote) return
    lastPublish = channels.publish('yjs:update', { name: documentName, update }).catch(console.error)
  },
  async onStoreDocument({ documentName, document }) {
    // During an outage, Hocuspocus 3 queues a save for every edit.
    if (!unsaved.delete(document)) return
    // Merge instead of overwriting, because another server may have saved edits that this one doesn't have.
    const merge = (saved) => {
      apply(document, saved)
      return Y.encodeStateAsUpdate(document)
    }
    // Hocuspocus 3 crashes the process if this hook rejects.
    await withRetries(() => store.update(documentName, merge)).catch((error) => {
      console.error(`cannot save ${documentName}: ${error}`)
    })
  },
  async beforeUnloadDocument({ documentName, document }) {
    // After a slow save, Hocuspocus 3 can unload a stale copy or an unsaved document. Throwing cancels the unload, and
    // an empty message isn't logged.
    if (documents.get(documentName) !== document || unsaved.has(document)) throw new Error()
  },
  async connected({ connection }) {
    if (isStopping) disconnect(connection)
  },
})

const [port = '9000', ...seeds] = process.argv.slice(2)
// For several machines, set QUEUE to a postgres:// URL.
const queue = await openQueue(process.env.QUEUE ?? 'file:./editor-queue')
const store = queue.store('documents')
const peer = new Telepathine(Number(port), seeds, { cluster: 'editor', server: server.httpServer })
const channels = pubsub(peer)
const work = new Dispatcher(peer)

const unsubscribe = channels.subscribe('yjs:update', ({ name, update }) => apply(documents.get(name), update))
const removeGapListener = channels.onGap(async () => {
  // `gather` skips a peer whose services aren't known yet. The wait times out if a peer isn't an editor server.
  await work.waitFor('yjs:diff', { count: peer.livePeers().length + 1, timeout: 5_000 }).catch(() => {})
  await Promise.all([...documents.values()].map(catchUp))
})
work.serve('yjs:diff', ({ name, stateVector }) => {
  return documents.has(name) ? Y.encodeStateAsUpdate(documents.get(name), stateVector) : undefined
})

/** Fetches the edits that a document lacks. Yjs ignores the ones that arrive twice. */
async function catchUp(document) {
  const request = { name: document.name, stateVector: Y.encodeStateVector(document) }
  for await (const { value } of work.gather('yjs:diff', request, { ttl: 5_000 })) apply(document, value)
  // Read the store last, because a server that has just closed the document saved it first.
  apply(document, await withRetries(() => store.get(document.name)))
}

/** Retries a store operation until the database is available again. Meanwhile, the document stays in memory. */
async function withRetries(operation) {
  for (;;) {
    try {
      return await operation()
    } catch (error) {
      if (error.code !== 'ERR_QUEUE' || isQueueClosed) throw error
      console.error(`retrying: ${error}`)
      await sleep(1_000)
    }
  }
}

function apply(document, update) {
  if (document !== undefined && update !== undefined) Y.applyUpdate(document, update, remote)
}

/** Closes a client's WebSocket with "going away". Its provider reconnects, and sends the edits that are missing. */
function disconnect(connection) {
  connection.webSocket.close(1001)
}

async function stop() {
  if (isStopping) return
  isStopping = true
  removeGapListener()
  unsubscribe()
  for (const document of documents.values()) document.getConnections().forEach(disconnect)
  await server.destroy() // Waits until every document has been saved.
  await lastPublish
  try {
    await peer.stop({ grace: 5_000 })
  } finally {
    isQueueClosed = true // Ends the retries of documents that are still loading.
    await queue.close()
  }
}

await peer.start().joined()
// The documents must be saved before the peer stops, so this server doesn't use stopOnSignals.
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
console.log(`${peer.name} is up`)
