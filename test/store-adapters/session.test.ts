import { once } from 'node:events'
import { get as httpGet, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { promisify } from 'node:util'
import express, { type Request } from 'express'
import session, { type SessionData } from 'express-session'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { sessionStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'

async function setUp(t: Test) {
  const queue = await openQueue('memory:')
  t.teardown(() => queue.close())
  const store = sessionStore(session, queue.store('s'), { lifetimeMS: 60_000 }) as Required<session.Store>
  return {
    queue,
    store,
    get: promisify(store.get.bind(store)),
    set: promisify(store.set.bind(store)),
    touch: promisify(store.touch.bind(store)),
    destroy: promisify(store.destroy.bind(store)),
    leftMs: async (id: string) => ((await queue.engine.stores?.get('s', id))?.expiresAt ?? 0) - Date.now(),
  }
}

const dataOf = (user: string, expires?: Date) => ({ user, cookie: { expires } }) as unknown as SessionData

t.test('a request that started before a logout does not restore the session', async (t) => {
  const { store, get, set, touch, destroy } = await setUp(t)
  await set('id', dataOf('anna'))
  const loaded = store.createSession({ sessionID: 'id' } as Request, (await get('id')) as SessionData)
  await set('id', Object.assign(loaded, { user: 'ben' }))
  t.match(await get('id'), { user: 'ben' })
  await destroy('id')
  await touch('id', loaded)
  await set('id', loaded)
  t.equal(await get('id'), null)
})

t.test('a session expires with its cookie, and touch() does not overwrite its data', async (t) => {
  const { get, set, touch, leftMs } = await setUp(t)
  await set('id', dataOf('anna'))
  t.equal(Math.ceil((await leftMs('id')) / 60_000), 1)
  const expires = new Date(Date.now() + 3_600_000)
  await touch('id', dataOf('outdated', expires))
  t.strictSame(await get('id'), { user: 'anna', cookie: { expires: expires.toJSON() } })
  t.ok((await leftMs('id')) > 3_000_000)
  await set('id', dataOf('anna', new Date(0)))
  t.equal(await get('id'), null)
})

t.test("a slow request does not undo another request's extension of the session lifetime", async (t) => {
  const { store, get, set, touch, leftMs } = await setUp(t)
  const load = async () => store.createSession({ sessionID: 'id' } as Request, (await get('id')) as SessionData)
  await set('id', dataOf('anna', new Date(Date.now() + 60_000)))
  const slow = await load()
  await set('id', dataOf('anna', new Date(Date.now() + 3_600_000)))
  await touch('id', slow)
  t.ok((await leftMs('id')) > 60_000)
  const shortening = await load()
  shortening.cookie.maxAge = 60_000
  await touch('id', shortening)
  t.ok((await leftMs('id')) <= 60_000, 'a request may shorten it on purpose')
})

t.test('a session from get() is not restored after a logout, and neither is a copy of it', async (t) => {
  const { get, set, destroy } = await setUp(t)
  await set('id', dataOf('anna'))
  const loaded = (await get('id')) as SessionData
  await destroy('id')
  for (const late of [loaded, { ...loaded }]) await set('id', late)
  t.equal(await get('id'), null)
  await set('another id', loaded)
  t.match(await get('another id'), { user: 'anna' })
})

t.test("a late save stores its data, but keeps another request's renewal or new lifetime", async (t) => {
  for (const isFromRequest of [true, false]) {
    for (const maxAge of [60_000, 3_600_000, 30_000]) {
      const { get, set, touch, load, clock, store, leftMs } = await loggedIn(t, 60_000)
      const data = (await get('id')) as SessionData
      const slow = isFromRequest ? store.createSession({ sessionID: 'id' } as Request, data) : data
      clock.tick(50_000)
      const renewed = await load()
      renewed.cookie.maxAge = maxAge
      await touch('id', renewed)
      clock.tick(20_000)
      for (const uploads of [1, 2]) await set('id', Object.assign(slow, { uploads }))
      t.match(await get('id'), { uploads: 2, cookie: { expires: renewed.cookie.expires?.toJSON() } })
      t.equal(await leftMs('id'), maxAge - 20_000)
      slow.cookie.expires = new Date(0)
      await set('id', slow)
      t.equal(await get('id'), null, 'it can still end the session')
      clock.restore()
    }
  }
})

/**
 * Stores a session and freezes the clock. The returned `costOf` function counts the engine reads and writes that a
 * callback causes.
 */
async function loggedIn(t: Test, maxAge: number | undefined) {
  const clock = sinon.useFakeTimers({ now: Date.now(), toFake: ['Date'] })
  t.teardown(() => clock.restore())
  const parts = await setUp(t)
  const { queue, store, get, set } = parts
  await set('id', { cookie: Object.assign(new session.Cookie(), maxAge === undefined ? {} : { maxAge }) })
  const spies = (['get', 'change'] as const).map((name) => sinon.spy(queue.engine.stores!, name))
  return {
    ...parts,
    clock,
    load: async () => {
      const loaded = store.createSession({ sessionID: 'id' } as Request, (await get('id')) as SessionData)
      loaded.touch()
      return loaded
    },
    costOf: async (run: () => Promise<unknown>) => {
      for (const spy of spies) spy.resetHistory()
      await run()
      return spies.map(({ callCount }) => callCount)
    },
  }
}

for (const [maxAge, skippedMs] of [
  [undefined, 600],
  [100_000, 1_000],
  [86_400_000, 60_000],
] as const) {
  t.test(`with a maxAge of ${maxAge}, touch() does not write within ${skippedMs} ms of the last write`, async (t) => {
    const { clock, load, touch, set, costOf, leftMs } = await loggedIn(t, maxAge)
    const request = async () => touch('id', await load())
    clock.tick(skippedMs - 1)
    t.same(await costOf(request), [1, 0])
    t.same(await costOf(async () => set('id', await load())), [2, 0], 'resave writes nothing either')
    clock.tick(1)
    const parallel = await load()
    t.same(await costOf(request), [2, 1])
    t.equal(await leftMs('id'), maxAge ?? 60_000)
    clock.tick(1)
    parallel.touch()
    t.same(await costOf(() => touch('id', parallel)), [1, 0])
  })
}

t.test('saving a loaded session needs no additional read, and the last save wins', async (t) => {
  const { load, get, set, costOf } = await loggedIn(t, 100_000)
  const [first, second] = [await load(), await load()]
  t.same(await costOf(() => set('id', Object.assign(first, { user: 'anna' }))), [0, 1])
  await set('id', Object.assign(second, { user: 'ben' }))
  t.match(await get('id'), { user: 'ben' })
})

t.test('touch() always stores an earlier expiry or a changed cookie, however small the change', async (t) => {
  const { load, get, touch, leftMs } = await loggedIn(t, 100_000)
  const loaded = await load()
  loaded.cookie.maxAge = 99_999
  await touch('id', loaded)
  t.equal(await leftMs('id'), 99_999)
  loaded.cookie.sameSite = 'strict'
  await touch('id', loaded)
  t.match(await get('id'), { cookie: { sameSite: 'strict' } })
  await touch('id', dataOf('anna', new Date(Date.now() + 5_000)))
  t.equal(await leftMs('id'), 5_000)
})

t.test('concurrent touch() calls do not undo a shortened session lifetime', async (t) => {
  const { clock, load, touch, leftMs } = await loggedIn(t, 100_000)
  clock.tick(5_000)
  const [before, shortening, after] = [await load(), await load(), await load()]
  shortening.cookie.maxAge = 10_000
  for (const loaded of [before, shortening, after]) await touch('id', loaded)
  t.equal(await leftMs('id'), 10_000)
})

t.test('touch() waits for an in-flight save', async (t) => {
  const { queue, store, load, touch } = await loggedIn(t, 100_000)
  const loaded = Object.assign(await load(), { user: 'ben' })
  store.set('id', loaded)
  await touch('id', loaded)
  t.match(await queue.engine.stores?.get('s', 'id'), { revision: 2 })
})

t.test('get() returns null for a missing or invalid session id, and set() rejects it', async (t) => {
  const { get, set, touch, destroy } = await setUp(t)
  for (const id of [undefined, null, false, '', 5, '\ud800', 'x'.repeat(513)] as string[]) {
    t.strictSame([await get(id), await touch(id, dataOf('anna')), await destroy(id)], [null, undefined, undefined])
    await t.rejects(set(id, dataOf('anna')), { code: 'ERR_KEY' })
  }
})

t.test("a redirect's headers are sent only after the session is stored", async (t) => {
  const { store, queue } = await setUp(t)
  queue.setFaults({ latencyMs: [100, 100] })
  const app = express().use(session({ store, secret: 's', resave: false, saveUninitialized: false }))
  let id = ''
  app.get('/', (request, response) => {
    id = Object.assign(request.session, { user: 'anna' }).id
    response.redirect('/me')
  })
  const server = app.listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  const options = { host: '127.0.0.1', port: (server.address() as AddressInfo).port, agent: false }
  const [response] = (await once(httpGet(options), 'response')) as [IncomingMessage]
  queue.setFaults({})
  t.match(await queue.engine.stores?.get('s', id), { revision: 1 })
  t.match(await text(response), /Redirecting to \/me$/)
})

t.test('the store lists, counts and clears its sessions', async (t) => {
  const { store, set } = await setUp(t)
  for (const user of ['anna', 'ben']) await set(user, dataOf(user))
  t.match(await promisify(store.all.bind(store))(), { anna: { user: 'anna' }, ben: { user: 'ben' } })
  t.equal(await promisify(store.length.bind(store))(), 2)
  await promisify(store.clear.bind(store))()
  t.equal(await promisify(store.length.bind(store))(), 0)
})

t.test('sessionStore() rejects a missing express-session argument and invalid options', async (t) => {
  await using queue = await openQueue('memory:')
  const store = queue.store('s')
  t.throws(() => sessionStore(store as never, store), { code: 'ERR_OPTION', message: /express-session/ })
  for (const lifetimeMS of [0, -1, '1d']) {
    t.throws(() => sessionStore(session, store, { lifetimeMS } as never), { code: 'ERR_OPTION' })
  }
})
