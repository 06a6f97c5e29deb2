import t from 'tap'
import { TelepathineError } from '../../../lib/common/errors.js'
import type { PeerPort } from '../../../lib/peer/port.js'
import { Advertiser } from '../../../lib/work/server/advertiser.js'
import { parseServeOptions } from '../../../lib/work/options.js'
import { ServiceRegistry } from '../../../lib/work/routing/service-registry.js'
import { RPCServer } from '../../../lib/work/server/server.js'
import { Service } from '../../../lib/work/server/service.js'
import { Crew } from '../fixtures/crew.js'

/** A fake `PeerPort` with a manual clock. It rejects advertisements while `isOverloaded` is set. */
class FakePort {
  readonly name = 'a:1'
  readonly isRunning = true
  readonly isReal = false
  isOverloaded = false
  error: Error | undefined
  readonly adverts: string[] = []
  #now = 0
  readonly #timers = new Set<{ readonly at: number; readonly run: () => void }>()
  readonly clock = {
    now: () => this.#now,
    after: (ms: number, run: () => void) => {
      const timer = { at: this.#now + ms, run }
      this.#timers.add(timer)
      return () => void this.#timers.delete(timer)
    },
  }

  readonly coalescer = this.clock

  advertise(name: string): boolean {
    this.adverts.push(name)
    if (this.error !== undefined) throw this.error
    return !this.isOverloaded
  }

  /** Advances the clock in steps of 10 ms. */
  run(ms: number): void {
    for (const end = this.#now + ms; this.#now < end; this.#now += 10) {
      const due = [...this.#timers].filter(({ at }) => at <= this.#now)
      for (const timer of due) {
        if (this.#timers.delete(timer)) timer.run()
      }
    }
  }
}

function newAdvertiser() {
  const port = new FakePort()
  const server = new RPCServer(port as unknown as PeerPort, { maxPayloadBytes: 1e6, maxHeldBytes: 1e6, stacks: false })
  const adverts = new Advertiser(
    port as unknown as PeerPort,
    server,
    new ServiceRegistry(() => undefined),
    new Map(),
    new Map(),
  )
  const service = new Service('double', (n: number) => 2 * n, parseServeOptions({}))
  server.services.set(service.name, service)
  return { port, adverts, service }
}

t.test("advertises a new service and the worker's load, and does not resend the load while idle", async (t) => {
  const { port, adverts, service } = newAdvertiser()
  adverts.offer(service)
  port.run(10_000)
  t.strictSame(port.adverts, ['wsdouble', 'wl'])
})

t.test('retries rejected advertisements every second', async (t) => {
  const { port, adverts, service } = newAdvertiser()
  port.isOverloaded = true
  adverts.offer(service)
  port.run(5_000)
  t.ok(port.adverts.length >= 8 && port.adverts.length <= 12, `${port.adverts.length} attempts in 5 s`)
  port.isOverloaded = false
  port.adverts.length = 0
  port.run(5_000)
  t.strictSame(port.adverts, ['wsdouble', 'wl'])
})

t.test('retries an advertisement if sending it from a timer throws', async (t) => {
  for (const code of ['ERR_TOO_LARGE', 'ERR_STOPPED'] as const) {
    const { port, adverts, service } = newAdvertiser()
    port.isOverloaded = true
    adverts.offer(service)
    port.error = new TelepathineError(code, 'refused')
    port.run(3_000)
    Object.assign(port, { error: undefined, isOverloaded: false, adverts: [] })
    port.run(3_000)
    t.strictSame(port.adverts, ['wsdouble', 'wl'])
  }
})

t.test('does not retry a rejected advertisement after its service is withdrawn', async (t) => {
  const { port, adverts, service } = newAdvertiser()
  port.isOverloaded = true
  adverts.offer(service)
  port.isOverloaded = false
  adverts.withdraw(service)
  port.adverts.length = 0
  port.run(3_000)
  t.strictSame(port.adverts, ['wl'])
})

t.test("advertises a worker's load without its statistics if the two together are too large", async (t) => {
  const crew = await Crew.of(2)
  const name = 'n'.repeat(150)
  crew.work(1).serve(name, () => 1)
  await crew.sim.run(100)
  await crew.value(crew.work(0).request(name))
  const status = 's'.repeat(16_300)
  crew.work(1).status = () => status
  await crew.sim.run(2_000)
  t.ok(crew.work(0).workers(name)[0]?.load === status)
})

t.test('serve() throws and registers nothing if the advertisement is too large', async (t) => {
  const crew = await Crew.of(1)
  t.throws(() => crew.work(0).serve('a', () => 1, { version: 'v'.repeat(20_000) }), { code: 'ERR_TOO_LARGE' })
  t.strictSame(crew.work(0).workers('a'), [])
  crew.work(0).serve('a', () => 2)
  t.equal(await crew.value(crew.work(0).request('a')), 2)
})
