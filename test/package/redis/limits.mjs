import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { rateLimit as rateLimit7 } from 'express-rate-limit-7'
import { RedisStore } from 'rate-limit-redis'
import { RateLimiterRedis } from 'rate-limiter-flexible'
import { rateLimitStore } from 'telepathine/stores'
import { browse, compare, inTurn, until } from './compare.mjs'
import { RateLimiterStore } from './limiter.js'

const windowMs = 3_600_000
const storeOf = ({ client, name, store }) =>
  client
    ? new RedisStore({ prefix: name, sendCommand: (...command) => client.sendCommand(command) })
    : rateLimitStore(store)

for (const [version, limiter] of [
  [7, rateLimit7],
  [8, rateLimit],
]) {
  const site = (t, places, options) =>
    browse(
      t,
      places.map((place) =>
        express()
          .use(
            limiter({ limit: 3, windowMs, store: storeOf(place), keyGenerator: ({ query }) => query.key, ...options }),
          )
          .get('/:status', (request, response) => response.sendStatus(Number(request.params.status))),
      ),
    )

  compare(`version ${version} counts requests per key`, async (places, t) => {
    const queries = ['', '?key=', '?key=ü', `?key=${'x'.repeat(5_000)}`]
    return inTurn(
      queries.flatMap((query) => Array(5).fill(`/200${query}`)),
      await site(t, places),
    )
  })

  compare(`version ${version} allows exactly as many requests of a burst as its limit`, async (places, t) => {
    const get = await site(t, places, { limit: 25 })
    return (await Promise.all(Array(60).fill('/200').map(get))).filter(({ status }) => status === 200).length
  })

  for (const skip of ['skipSuccessfulRequests', 'skipFailedRequests']) {
    // Use a single app, because the limiter decrements its hit count after responding, and a second app might not see
    // the new count immediately.
    compare(`version ${version} excludes requests from the count with ${skip}`, async ([place], t) =>
      inTurn(
        Array.from({ length: 10 }, (_, at) => (at % 2 ? '/200' : '/401')),
        await site(t, [place], { [skip]: true }),
      ),
    )
  }
}

compare('steady requests do not extend a window, even if windowMs is a string', ([place], t) =>
  inTurn([100, '100'], async (ms) => {
    const store = storeOf(place)
    await store.init({ windowMs: ms })
    await store.increment(typeof ms)
    return until(t, async () => (await store.increment(typeof ms)).totalHits === 1)
  }),
)

compare(
  'only Redis counts below zero, and returns a result for an unknown client',
  async ([place]) => {
    const store = storeOf(place)
    await store.init({ windowMs })
    await inTurn(['increment', 'decrement', 'decrement'], (step) => store[step]('a'))
    return inTurn(['a', 'b'], async (key) => (await store.get(key))?.totalHits)
  },
  { redis: [-1, Number.NaN], store: [0, undefined] },
)

const flexibleOf = ({ client, name, store }, options) =>
  new (client ? RateLimiterRedis : RateLimiterStore)({
    storeClient: client ?? store,
    keyPrefix: name,
    useRedisPackage: true,
    points: 3,
    ...options,
  })

for (const options of [{ duration: 3_600 }, { duration: 0 }, { duration: 3_600, blockDuration: 7_200 }]) {
  compare(`the rate-limiter-flexible example counts like Redis with ${JSON.stringify(options)}`, (places) => {
    const limiters = places.map((place) => flexibleOf(place, options))
    const calls = [
      ['get'],
      ['consume'],
      ['consume', '2'],
      ['consume', 'many'],
      ['consume'],
      ['get'],
      ['reward', 3],
      ['penalty'],
      ['delete'],
      ['delete'],
      ['block', 10_800],
      ['consume'],
      ['set', 1, 3_600],
      ['consume'],
      ['block', 0],
      ['get'],
    ]
    return inTurn(['anna', 'x'.repeat(5_000)], (key) =>
      inTurn(calls, async ([method, ...args], at) => {
        const [{ status, value, reason }] = await Promise.allSettled([limiters[at % 2][method](key, ...args)])
        const count = (value ?? reason)?.toJSON?.()
        return [method, status, count ? { ...count, msBeforeNext: Math.round(count.msBeforeNext / windowMs) } : value]
      }),
    )
  })
}

compare('the rate-limiter-flexible example starts a new window under steady requests', async ([place], t) => {
  const limiter = flexibleOf(place, { duration: 1 })
  await limiter.penalty('anna')
  return until(t, async () => (await limiter.penalty('anna')).isFirstInDuration)
})

void test('two instances of the example server share one rate limit', { timeout: 120_000 }, async (t) => {
  const urls = await inTurn([0, 1], async () => {
    const server = spawn(process.execPath, ['server.js', '0'], { stdio: ['ignore', 'pipe', 'inherit'] })
    t.after(() => server.kill())
    return `http://${String(await once(server.stdout, 'data')).split(' ')[0]}`
  })
  const answers = await inTurn([...urls, ...urls, ...urls], async (url) => {
    const response = await fetch(url)
    return response.headers.get('retry-after') ?? (await response.text()).trim()
  })
  assert.deepEqual(answers, ['4 left', '3 left', '2 left', '1 left', '0 left', '600'])
})
