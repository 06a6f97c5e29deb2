import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { StreamConsumer } from '../../../lib/queue/jetstream/consumer.js'

for (const [paused, expected] of [
  [['mail'], 1],
  [['other'], 2],
] as const) {
  t.test(`pulls no job while the list of paused job names is reloading ("${paused[0]}" is paused)`, async (t) => {
    let requests = 0
    let arrive
    let follow
    const nc = {
      isClosed: () => false,
      publish: () => requests++,
      subscribe: (_, { callback }) => {
        arrive = callback
        return { drain: async () => undefined, unsubscribe: () => undefined }
      },
    }
    const rules = {
      cached: { paused: new Set(), limits: new Map() },
      watch: (listener) => {
        follow = listener
        return () => undefined
      },
    }
    const pull = { nc, subject: 'next', receive: () => undefined }
    const consumer = new StreamConsumer({ service: 'mail', pull, rules, flush: async () => undefined }, rules.cached, 1)
    t.teardown(() => consumer.stop())
    arrive(null, { data: Uint8Array.of(1) })

    rules.cached = undefined
    consumer.onReleased(1, true)
    await turn()
    t.equal(requests, 1, 'the server would count a job that it delivers now as running, for the whole pause')

    rules.cached = { paused: new Set(paused), limits: new Map() }
    follow(rules.cached)
    await turn()
    await turn()
    t.equal(requests, expected)
  })
}
