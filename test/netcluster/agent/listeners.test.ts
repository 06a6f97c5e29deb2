import t from 'tap'
import { PatternListeners } from '../../../lib/netcluster/agent/listeners.js'
import type { NCPacket } from '../../../lib/netcluster/packet.js'

function packet(event: string): NCPacket {
  return { channel: 'A', broadcast: false, event, data: undefined }
}

function fail(error: unknown): void {
  throw error
}

t.test('calls listeners in registration order', async (t) => {
  const listeners = new PatternListeners()
  const calls: string[] = []
  listeners.add('.*', ({ event }) => calls.push(`all ${event}`))
  listeners.add('log', ({ event }) => calls.push(`log ${event}`))
  listeners.add('lo', ({ event }) => calls.push(`lo ${event}`))
  listeners.call(packet('log'), fail)
  listeners.call(packet('other'), fail)
  t.strictSame(calls, ['all log', 'log log', 'all other'])
})

t.test('calls a listener added with the once option only once, even if it triggers the same event', async (t) => {
  const listeners = new PatternListeners()
  let calls = 0
  listeners.add(
    'log',
    () => {
      calls++
      listeners.call(packet('log'), fail)
    },
    { once: true },
  )
  listeners.call(packet('log'), fail)
  t.equal(calls, 1)
  t.notOk(listeners.has('log'))
})

t.test('remove() removes only the given listener, and ignores unknown ones', async (t) => {
  const listeners = new PatternListeners()
  const calls: number[] = []
  const [first, second, third] = [1, 2, 3].map((n) => () => calls.push(n))
  for (const listener of [first, second, third]) listeners.add('log', listener!)
  listeners.remove('log', second!)
  listeners.remove('log', second!)
  listeners.remove('lo.*', first!)
  listeners.remove('(', first!)
  listeners.call(packet('log'), fail)
  t.strictSame(calls, [1, 3])
})

t.test('an exception in a listener does not affect others', async (t) => {
  const listeners = new PatternListeners()
  const failed: unknown[] = []
  listeners.add(
    'log',
    () => {
      throw new Error('thrown')
    },
    { once: false },
  )
  listeners.add(
    'log',
    async () => {
      throw new Error('rejected')
    },
    { once: false },
  )
  let called = false
  listeners.add('log', () => (called = true))
  listeners.call(packet('log'), (error) => failed.push(error))
  await new Promise((resolve) => setImmediate(resolve))
  t.ok(called)
  t.match(failed, [{ message: 'thrown' }, { message: 'rejected' }])
})

t.test('rejects invalid patterns and listeners', async (t) => {
  t.throws(() => new PatternListeners().add('(', () => 1), { code: 'ERR_KEY' })
  const message = 'listener must be a function, got 7'
  t.throws(() => new PatternListeners().add('log', 7 as never), { code: 'ERR_OPTION', message })
})

t.test('patterns still match when there are more event names than the match cache can hold', async (t) => {
  const listeners = new PatternListeners()
  let calls = 0
  listeners.add('e[0-9]+', () => calls++)
  for (let i = 0; i < 5_000; i++) listeners.call(packet(`e${i % 2_500}`), fail)
  t.equal(calls, 5_000)
})

t.test('a global RegExp matches on every call, and can be removed by passing an equal RegExp', async (t) => {
  const listeners = new PatternListeners()
  const heard: string[] = []
  const listener = ({ event }: { event: string }): unknown => heard.push(event)
  const call = (event: string): void => listeners.call({ channel: 'A', broadcast: false, event, data: 1 }, t.error)
  listeners.add(/log(?!in)/gi, listener)
  for (const event of ['log', 'LOG:a', 'syslog', 'login', 'other']) call(event)
  listeners.remove('/log(?!in)/gi', listener)
  call('log')
  listeners.remove(/log(?!in)/gi, listener)
  call('log')
  t.strictSame(heard, ['log', 'LOG:a', 'syslog', 'log'])
})
