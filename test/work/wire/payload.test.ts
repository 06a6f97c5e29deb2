import t from 'tap'
import { Dispatcher, type Call } from '../../../lib/work/index.js'
import { queuedCrew } from '../fixtures/simulated.js'

/** Stands in for memory that a program reuses, such as that of a WebAssembly module. */
const memory = Buffer.alloc(4 << 20)
const sizes = [100, 100_000, 2 << 20]
const users = [1, 2, 3, 4]
const render = (user: number, size: number): Buffer => memory.subarray(0, size).fill(user)
/** Returns the byte that a buffer is filled with. */
const owner = (bytes: Buffer): unknown => (bytes.equals(Buffer.alloc(bytes.length, bytes[0])) ? bytes[0] : 'mixed')

const handlers: Record<string, (input: [number, number], call: Call) => unknown> = {
  returned: (input) => render(...input),
  nested: (input) => ({ image: render(...input) }),
  async: async (input) => render(...input),
  async emitted(input, call) {
    await call.emit(render(...input))
    memory.fill(0, 0, 1)
  },
  *yielded(input) {
    yield render(...input)
    memory.fill(0, 0, 1)
  },
}

t.test('a result is copied before another handler can reuse its buffer', async (t) => {
  const { crew } = await queuedCrew(2)
  for (const [name, handler] of Object.entries(handlers)) crew.work(1).serve(name, handler, { durable: true })
  await crew.sim.run(100)
  const work = crew.work(0)
  const owners = async (results: Promise<unknown>[]) =>
    (await crew.value(Promise.all(results))).map((result) => owner(result.image ?? result))
  for (const name of Object.keys(handlers)) {
    for (const size of sizes) {
      t.strictSame(await owners(users.map((user) => work.request(name, [user, size]))), users, `${name}, ${size} B`)
      const jobs = users.map(async (user) => work.outcome(await work.enqueue(name, [user, size])))
      t.strictSame(await owners(jobs), users, `${name} job, ${size} B`)
    }
  }
})

t.test('an input is copied before the method returns', async (t) => {
  const { crew } = await queuedCrew(2)
  crew.work(1).serve('owner', owner, { durable: true })
  await crew.sim.run(100)
  const [work, narrow] = [crew.work(0), new Dispatcher(crew.peer(0), { maxPending: 2 })]
  const senders: Record<string, (input: Buffer) => Promise<unknown>> = {
    request: (input) => work.request('owner', input),
    waiting: (input) => narrow.request('owner', input, { wait: true }),
    stream: async (input) => (await work.stream('owner', input).next()).value,
    gather: async (input) => (await work.gather('owner', input).result()).results.get(crew.name(1)),
    enqueue: async (input) => work.outcome(await work.enqueue('owner', input)),
  }
  for (const [name, send] of Object.entries(senders)) {
    for (const size of sizes) {
      const results = Promise.all(users.map((user) => send(render(user, size))))
      t.strictSame(await crew.value(results), users, `${name}, ${size} B`)
    }
  }
})
