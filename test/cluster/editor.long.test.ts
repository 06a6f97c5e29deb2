/** Tests examples/editor.js with real Hocuspocus providers, and with each server in its own process. */
import { setTimeout as sleep } from 'node:timers/promises'
import { HocuspocusProvider, HocuspocusProviderWebsocket } from '@hocuspocus/provider'
import pg from 'pg'
import t, { type Test } from 'tap'
import { WebSocket } from 'ws'
import { GuideRunner, type RunningCommand } from '../fixtures/guide-runner.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { freePorts } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres, sql } from '../queue/fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)

/** How long Hocuspocus waits after an edit before it saves the document. */
const saveDelayMs = 2_000

interface Server {
  readonly address: string
  readonly command: RunningCommand
}

interface ServerOptions {
  readonly seeds?: readonly Server[]
  /** The queue's directory or URL. Servers with different queues can only get edits from each other. */
  readonly queue?: string
}

/** Creates a project with the example, and returns a function that starts a server in it. */
async function createProject(t: Test): Promise<(options?: ServerOptions) => Promise<Server>> {
  const runner = await GuideRunner.create(t)
  await runner.bring('examples')
  for (const name of ['@hocuspocus/server', 'yjs']) await runner.link(name)
  return async ({ seeds = [], queue = 'queue' } = {}) => {
    const args = [await freePorts(1), ...seeds.map(({ address }) => address)]
    const url = queue.includes('://') ? queue : `file:./${queue}`
    const command = runner.start(`QUEUE='${url}' exec node examples/editor.js ${args.join(' ')}`)
    if (!(await command.says((text) => text.includes('is up')))) throw new Error(command.output)
    return { address: `127.0.0.1:${args[0]}`, command }
  }
}

/** Like `createProject`, but its servers share a new PostgreSQL database. */
async function createProjectWithDatabase(t: Test) {
  const database = await postgres()
  t.teardown(() => database.remove())
  const start = await createProject(t)
  return { database, start: () => start({ queue: database.url }) }
}

/** A provider whose document is a list of words. */
class Client {
  readonly closeCodes: number[] = []
  readonly #socket: HocuspocusProviderWebsocket
  readonly #provider: HocuspocusProvider

  constructor(t: Test, { address }: Server, name = 'notes') {
    this.#socket = new HocuspocusProviderWebsocket({
      url: `ws://${address}`,
      WebSocketPolyfill: WebSocket,
      onClose: ({ event }) => this.closeCodes.push(event.code),
    })
    this.#provider = new HocuspocusProvider({ websocketProvider: this.#socket, name })
    this.#provider.attach()
    t.teardown(() => this.close())
  }

  get text(): string {
    return this.#provider.document.getText().toJSON()
  }

  /** The words in alphabetical order, because Yjs orders concurrent edits by random client IDs. */
  get words(): string {
    return this.text.split(' ').filter(Boolean).sort().join(' ')
  }

  type(word: string): this {
    this.#provider.document.getText().insert(0, `${word} `)
    return this
  }

  erase(word: string): this {
    this.#provider.document.getText().delete(this.text.indexOf(`${word} `), word.length + 1)
    return this
  }

  /** Waits until the server has sent the document, and has acknowledged this client's edits. */
  async synced(): Promise<this> {
    await until(() => this.#provider.isSynced && !this.#provider.hasUnsyncedChanges)
    return this
  }

  /** Makes the next reconnection go to another server, as a load balancer would. */
  failOverTo({ address }: Server): void {
    this.#socket.setConfiguration({ url: `ws://${address}` })
  }

  /** Stops reading from the socket, so that the client doesn't respond to a close frame. */
  freeze(): void {
    const socket = this.#socket.webSocket as unknown as WebSocket
    socket.pause()
  }

  close(): void {
    this.#provider.destroy()
    this.#socket.destroy()
  }
}

async function stop(t: Test, { address, command }: Server): Promise<void> {
  command.child.kill('SIGTERM')
  t.strictSame([await command.ended, command.output], [0, `${address} is up\n`], 'the server exits without warnings')
}

t.test('concurrent edits on different servers converge, and stay in their own document', async (t) => {
  const start = await createProject(t)
  const a = await start({ queue: 'a' })
  const b = await start({ queue: 'b', seeds: [a] })
  const [anna, ben, other] = [new Client(t, a), new Client(t, b), new Client(t, b, 'other')]
  for (const client of [anna, ben, other]) await client.synced()
  for (let i = 0; i < 100; i++) for (const client of [anna, ben]) client.type(client === anna ? `a${i}` : `b${i}`)
  anna.erase('a7')
  await until(() => anna.text === ben.text)
  t.equal(anna.words.split(' ').length, 199)
  t.equal(other.text, '')
})

t.test('a server that opens a document later fetches it from the other servers', async (t) => {
  const start = await createProject(t)
  const a = await start({ queue: 'a' })
  const b = await start({ queue: 'b', seeds: [a] })
  await new Client(t, a).type('early').synced()
  t.equal((await new Client(t, b).synced()).words, 'early', 'on a server that was running')
  const c = await start({ queue: 'c', seeds: [b] })
  t.equal((await new Client(t, c).synced()).words, 'early', 'on a new server')
})

t.test('servers that missed edits catch up when they can reach each other', async (t) => {
  const start = await createProject(t)
  // Two separate clusters, like the sides of a partition. Restarting each server discards its published messages, which
  // could otherwise be replayed when the clusters meet.
  const createSide = async (name: string): Promise<[Server, Client]> => {
    const first = await start({ queue: name })
    const author = await new Client(t, first).type(name).synced()
    author.close()
    await stop(t, first)
    const server = await start({ queue: name })
    return [server, await new Client(t, server).synced()]
  }
  const [[a, anna], [b, ben]] = await Promise.all([createSide('left'), createSide('right')])
  t.strictSame([anna.words, ben.words], ['left', 'right'])
  await start({ queue: 'bridge', seeds: [a, b] })
  await until(() => anna.words === 'left right' && ben.words === 'left right')
  t.equal(anna.text, ben.text)
})

t.test("a server that saves a document keeps the edits that it didn't receive", async (t) => {
  const start = await createProject(t)
  const [a, b] = await Promise.all([start(), start()])
  const [anna, ben] = [await new Client(t, a).synced(), await new Client(t, b).synced()]
  await Promise.all([anna.type('left').synced(), ben.type('right').synced()])
  await Promise.all([stop(t, a), stop(t, b)])
  t.equal((await new Client(t, await start()).synced()).words, 'left right')
})

t.test('open and closed documents survive a rolling replacement and a restart of all servers', async (t) => {
  const start = await createProject(t)
  const a = await start()
  const b = await start({ seeds: [a] })
  const closed = await new Client(t, a, 'closed').type('kept').synced()
  closed.close()
  const anna = await new Client(t, a).type('one').synced()

  anna.failOverTo(b)
  await stop(t, a)
  anna.type('two')
  const c = await start({ seeds: [b] })
  await anna.synced()

  anna.failOverTo(c)
  await stop(t, b)
  const d = await start({ seeds: [c] })
  await anna.type('three').synced()
  const ben = new Client(t, d)
  await until(() => ben.words === 'one three two')
  t.equal((await new Client(t, d, 'closed').synced()).words, 'kept')

  await anna.type('four').synced()
  await Promise.all([stop(t, c), stop(t, d)])
  t.equal((await new Client(t, await start()).synced()).words, 'four one three two')
})

t.test('a shutdown sends close frames, and publishes and saves every edit that the server accepted', async (t) => {
  const start = await createProject(t)
  const a = await start({ queue: 'a' })
  const b = await start({ queue: 'b', seeds: [a] })
  const [writer, neighbor, ben] = [new Client(t, a), new Client(t, a), new Client(t, b)]
  for (const client of [writer, neighbor, ben]) await client.synced()
  // A client that never completes the closing handshake must not hold up the shutdown.
  const frozen = await new Client(t, a).synced()
  frozen.freeze()
  let count = 0
  await until(() => writer.type(`w${count++}`) && neighbor.text !== '')
  const stopped = stop(t, a)
  await until(() => writer.type(`w${count++}`).closeCodes.length > 0 && neighbor.closeCodes.length > 0)
  await stopped
  t.strictSame([writer.closeCodes[0], neighbor.closeCodes[0]], [1001, 1001])
  // The writer inserts at the start, so an earlier state of the text is a suffix of a later one.
  await until(() => ben.text.endsWith(neighbor.text))
  t.equal((await new Client(t, await start({ queue: 'a' })).synced()).text, ben.text)
})

t.test('a document that is too large for the store is reported, and the server keeps running', async (t) => {
  const start = await createProject(t)
  const a = await start()
  const anna = await new Client(t, a).type('x'.repeat(2 ** 20)).synced()
  await until(() => a.command.output.includes('cannot save notes'))
  t.equal((await new Client(t, a).synced()).text.length, anna.text.length)
})

t.test('a server saves the edits that it fetched from a server that then crashes', async (t) => {
  const start = await createProject(t)
  const a = await start({ queue: 'a' })
  const b = await start({ queue: 'b', seeds: [a] })
  await new Client(t, a).type('fetched').synced()
  await new Client(t, b).synced()
  a.command.child.kill('SIGKILL')
  b.command.child.kill('SIGTERM')
  await Promise.all([a.command.ended, b.command.ended])
  t.equal((await new Client(t, await start({ queue: 'b' })).synced()).words, 'fetched')
})

t.test('a server still exits after a document has failed to load', async (t) => {
  const start = await createProject(t)
  const server = await start()
  const { command } = server
  // The store rejects an empty key.
  const client = new Client(t, server, '')
  await until(() => command.output.includes('[onLoadDocument]'))
  client.close()
  command.child.kill('SIGTERM')
  t.equal(await command.ended, 0)
})

t.test('saving and loading resume after a database outage', { skip: noPostgres ?? false }, async (t) => {
  const { database, start } = await createProjectWithDatabase(t)
  const a = await start()
  const anna = await new Client(t, a).synced()
  await database.kill()
  await anna.type('kept').synced()
  anna.close()
  const ben = new Client(t, a, 'other')
  await until(() => a.command.output.split('retrying').length > 2)
  await database.start()
  await ben.synced()
  a.command.child.kill('SIGTERM')
  t.equal(await a.command.ended, 0)
  t.equal((await new Client(t, await start()).synced()).words, 'kept')
})

t.test('a server exits if it is stopped while a document is loading', { skip: noPostgres ?? false }, async (t) => {
  const { database, start } = await createProjectWithDatabase(t)
  const server = await start()
  const { command } = server
  await database.kill()
  const client = new Client(t, server)
  await until(() => command.output.includes('retrying'))
  command.child.kill('SIGTERM')
  client.close()
  t.equal(await command.ended, 0)
})

t.test('the edits made during a long outage are saved together', { skip: noPostgres ?? false }, async (t) => {
  const { database, start } = await createProjectWithDatabase(t)
  const { command, address } = await start()
  const anna = await new Client(t, { command, address }).synced()
  await database.kill()
  anna.type('first')
  await until(() => command.output.includes('retrying'))
  // After 10 s of edits behind a blocked save, Hocuspocus 3 queues a save for every edit.
  for (const end = Date.now() + 10_000; Date.now() < end;) await anna.type('word').synced()
  for (let i = 0; i < 200; i++) await anna.type('word').synced()
  await database.start()
  command.child.kill('SIGTERM')
  t.equal(await command.ended, 0)
  // The crash reset these statistics.
  const [stats] = await sql(database.url, 'SELECT sum(xact_commit)::int AS commits FROM pg_stat_database')
  t.ok(stats!['commits'] < 100, `${stats!['commits']} transactions`)
  t.equal((await new Client(t, await start()).synced()).text, anna.text)
})

t.test('a document that is reopened after a slow save stays open', { skip: noPostgres ?? false }, async (t) => {
  const { database, start } = await createProjectWithDatabase(t)
  const server = await start()
  const anna = await new Client(t, server).synced()
  const blocker = new pg.Client(database.url)
  await blocker.connect()
  const { rows } = await blocker.query(
    `SELECT string_agg(relid::regclass::text, ',') AS tables FROM pg_stat_user_tables`,
  )
  await blocker.query(`BEGIN; LOCK ${rows[0].tables}`)
  // One save is blocked and another waits for it. When that one starts, Hocuspocus 3 forgets the timer of the third.
  for (const word of ['a', 'b']) {
    await anna.type(word).synced()
    await sleep(saveDelayMs + 300)
  }
  await anna.type('c').synced()
  await blocker.end()
  await sleep(400)
  anna.close()
  await sleep(200)
  const reloaded = await new Client(t, server).synced()
  await sleep(saveDelayMs)
  const ben = await new Client(t, server).type('d').synced()
  await reloaded.type('e').synced()
  await until(() => [reloaded, ben].every(({ words }) => words === 'a b c d e'))
  await stop(t, server)
  t.equal((await new Client(t, await start()).synced()).words, 'a b c d e')
})
