import { EventEmitter, once } from 'node:events'
import { Readable } from 'node:stream'
import { promisify } from 'node:util'
import compression from 'compression'
import { RedisStore } from 'connect-redis'
import express from 'express'
import session from 'express-session'
import { sessionStore } from 'telepathine/stores'
import { browse, compare, inTurn, until } from './compare.mjs'

const storeOf = ({ client, name, store }) =>
  client ? new RedisStore({ client, prefix: name }) : sessionStore(session, store)
const call = (request, method) => promisify(request.session[method]).call(request.session)
const lines = Array.from({ length: 300 }, (_, at) => `line ${at} ${'x'.repeat(at * 3)}\n`)
const slow = new EventEmitter()
const hour = 3_600_000

/** A request path lists the steps to perform on the session, followed by the kind of response to send. */
const steps = {
  login: (request) => (request.session.user = 'änna \ud800'),
  count: (request) => (request.session.count = (request.session.count ?? 0) + 1),
  remember: (request) => (request.session.cookie.maxAge = 24 * hour),
  expire: (request) => (request.session.cookie.expires = new Date(0)),
  unset: (request) => (request.session = null),
  unawaited: (request) => request.session.save(),
  pause: () => new Promise((resolve) => slow.once('resume', resolve).emit('paused')),
}
const responses = {
  json: ({ session: data }, response) => response.json({ user: data?.user, count: data?.count }),
  hours: (request, response) => response.json(Math.round(request.session.cookie.originalMaxAge / hour)),
  redirect: (_, response) => response.redirect('/json'),
  empty: (_, response) => response.sendStatus(204),
  stream: (_, response) => Readable.from(lines).pipe(response),
  brief: (_, response) => Readable.from(lines.slice(0, 9)).pipe(response),
  gzip: (request, response) => compression()(request, response, () => response.send(lines.join(''))),
}

const handle = (request, response, next) => void respond(request, response).catch(next)

async function respond(request, response) {
  const names = request.path.split('/').slice(1)
  for (const name of names.slice(0, -1)) await (name in steps ? steps[name](request) : call(request, name))
  responses[names.at(-1)](request, response)
}

function site(t, places, options) {
  const common = { secret: 's', resave: false, saveUninitialized: false, unset: 'destroy', ...options }
  return browse(
    t,
    places.map((place) => express().use(session({ ...common, store: storeOf(place) }), handle)),
  )
}

const cookie = { maxAge: hour }
const visit =
  'login count count/save count/unawaited count/reload destroy login/save regenerate/login unset login expire'
for (const options of [{}, { cookie }, { cookie, rolling: true }, { cookie, resave: true, saveUninitialized: true }]) {
  for (const kind of Object.keys(responses).filter((name) => name !== 'hours')) {
    compare(`a session with ${kind} responses and ${JSON.stringify(options)} behaves as on Redis`, async (places, t) =>
      inTurn(
        visit.split(' ').flatMap((path) => [`/${path}/${kind}`, '/json']),
        await site(t, places, options),
      ),
    )
  }
}

compare('a login that is saved without a callback gets a complete response', async (places, t) =>
  inTurn(Object.keys(responses), async (kind) => (await site(t, places))(`/login/unawaited/${kind}`)),
)

compare('a missing or invalid ID returns no session', ([place]) => {
  const store = storeOf(place)
  return inTurn([undefined, null, false, '', 5, {}, '\ud800', 'x'.repeat(600)], async (id) => {
    await store.touch(id, { cookie: {} })
    await store.destroy(id)
    return promisify(store.get).call(store, id)
  })
})

compare('the store lists sessions, shortens their TTL and clears them', async (places, t) => {
  const [one, other] = places.map(storeOf)
  for (const id of ['a', 'b']) await one.set(id, { id, cookie: {} })
  const listed = [new Set(await other.ids()), await other.length(), await other.get('a')]
  await one.touch('a', { cookie: { expires: new Date(Date.now() + 50) } })
  await until(t, async () => (await other.get('a')) === null)
  await one.clear()
  return [listed, await other.length()]
})

const overtaken = (slowPath, fastPath) => async (places, t) => {
  const get = await site(t, places, { cookie })
  await get('/login/json')
  const late = get(slowPath)
  await once(slow, 'paused')
  await get(fastPath)
  slow.emit('resume')
  await late
  return Object.keys(JSON.parse((await get('/json')).text))
}
compare("a slow read does not overwrite another request's change", overtaken('/pause/json', '/count/json'))
compare('a slow read does not undo a logout', overtaken('/pause/json', '/destroy/json'))
compare('the later of two saves wins', overtaken('/pause/save/json', '/count/json'))
compare('only on Redis, a slow save undoes a logout', overtaken('/pause/save/json', '/destroy/json'), {
  redis: ['user'],
  store: [],
})

compare(
  'only Redis loses a change that affects just the cookie',
  async (places, t) =>
    (await inTurn(['/login/json', '/remember/json', '/hours'], await site(t, places, { cookie }))).at(-1).text,
  { redis: '1', store: '24' },
)

compare(
  'only Redis lists sessions as an array, and saves a session with an empty ID',
  async ([place]) => {
    const store = storeOf(place)
    return [Array.isArray(await store.all()), await store.set('', {}).catch(({ code }) => code)]
  },
  { redis: [true, null], store: [false, 'ERR_KEY'] },
)
