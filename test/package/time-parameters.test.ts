/** Passes a duration, a timestamp, strings and `null` to every time parameter of the public API. */
import { generateKeyPairSync } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import session from 'express-session'
import t from 'tap'
import { AppHost, deployApp } from '../../lib/apps/index.js'
import { TelepathineError } from '../../lib/common/errors.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { resolveFileConfig } from '../../lib/files/options.js'
import { PhiAccrualDetector, Telepathine } from '../../lib/index.js'
import { Agent, Mapper } from '../../lib/nanite/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Servent } from '../../lib/servent/index.js'
import { sessionStore } from '../../lib/store-adapters/index.js'
import { type Call, Dispatcher, openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { seeded } from '../fixtures/long.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { MemoryTransport, World } from '../fixtures/world.js'

// oxlint-disable-next-line typescript/no-explicit-any -- most values are wrong on purpose
type Time = any

type Scene = Awaited<ReturnType<typeof createScene>>

/** What to wait for. It happens once the time that was passed has elapsed. */
type Effect = () => boolean | Promise<boolean>

interface Parameter {
  readonly unit: 'ms' | 'seconds' | 'timestamp'
  /** Passes the value. Returns an effect if one can be timed, and otherwise only shows that the value is accepted. */
  readonly use: (scene: Scene, value: Time) => Effect | void | Promise<Effect | void>
  /** The other forms that this parameter understands. */
  readonly accepts?: readonly string[] | undefined
}

const never = (): Promise<never> => new Promise(() => undefined)
const hangs = defineEntity('hangs', { state: () => 0, methods: { hang: never } })
const privateKey = String(generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }))
const packed = { sha256: '0'.repeat(64), bytes: 1, unpackedBytes: 1, files: 1 }

async function createScene() {
  const sim = new Simulation({ peers: 1 })
  const peer = sim.peers[0]!
  const queue = await openQueue('memory:')
  const work = new Dispatcher(peer, { queue })
  const entities = new Entities(work, defineEntity('room', { state: () => 0, methods: { hang: never } }))
  const runs: number[] = []
  const withdraw = work.serve('hang', never, { durable: true })
  work.serve('run', () => void runs.push(sim.now()), { durable: true })
  await sim.run(100)
  // Shutdowns and other holders have to wait for these.
  work.request('hang', 1, { timeout: 0 }).catch(() => undefined)
  void queue.lock('held', never)
  await sim.run(100)
  return { sim, peer, queue, work, runs, withdraw, store: queue.store('s'), entities }
}

/** The effect of a call that ends when its time is up. If it rejects its arguments instead, so does the effect. */
function ends(promise: Promise<unknown>): Effect {
  let outcome: { error?: unknown } | undefined
  promise.then(
    () => (outcome = {}),
    (error: unknown) => (outcome = { error }),
  )
  return () => {
    if (isArgumentError(outcome?.error)) throw outcome.error
    return outcome !== undefined
  }
}

function isArgumentError(error: unknown): error is TelepathineError {
  return error instanceof TelepathineError && ['ERR_OPTION', 'ERR_VALUE'].includes(error.code)
}

function fires(listen: (fire: () => void) => unknown): Effect {
  return ends(new Promise<void>((resolve) => void listen(resolve)))
}

const timed = (unit: Parameter['unit'], use: Parameter['use'], accepts?: string[]): Parameter => ({
  unit,
  use,
  accepts,
})
const untimed = (unit: Parameter['unit'], use: (scene: Scene, value: Time) => unknown, accepts?: string[]) =>
  timed(unit, async (scene, value) => void (await use(scene, value)), accepts)
const each = (owner: string, names: string[], unit: Parameter['unit'], use: (scene: Scene, options: Time) => unknown) =>
  Object.fromEntries(names.map((name) => [`${owner}.${name}`, untimed(unit, (s, value) => use(s, { [name]: value }))]))

const parameters: Readonly<Record<string, Parameter>> = {
  'Telepathine.set': timed('timestamp', ({ peer }, at) => (peer.set('k', 1, at), () => peer.get('k') === undefined)),
  'Telepathine.say': untimed('ms', ({ peer }, ms) => peer.say('e', 1, ms)),
  'Telepathine.after': timed('ms', ({ peer }, ms) => fires((fire) => peer.after(ms, fire))),
  'Telepathine.every': timed('ms', ({ peer }, ms) => fires((fire) => peer.every(ms, fire))),
  'Telepathine.waitFor': untimed('ms', ({ peer }, timeout) => {
    const waiting = peer.waitFor('e', { timeout })
    peer.emit('e')
    return waiting
  }),
  'SharedMap.set': timed('timestamp', ({ peer }, at) => (peer.map('m').set('k', 1, at), () => !peer.map('m').has('k'))),
  ...each('SayOptions', ['durationMS'], 'ms', ({ peer }, options) => peer.say('e', 1, options)),
  ...each('SharedMapOptions', ['deletionMS'], 'ms', ({ peer }, options) => peer.map('m', options)),
  ...each('TelepathineOptions', ['gossipIntervalMS', 'heartbeatIntervalMS', 'forgetAfterMS'], 'ms', (_, options) => {
    return new Telepathine(0, [], options)
  }),
  ...each('PhiOptions', ['acceptablePauseMS', 'minDeviationMS'], 'ms', (_, phi) => new Telepathine(0, [], { phi })),
  ...each(
    'PhiAccrualOptions',
    ['firstIntervalMs', 'minDeviationMs', 'acceptablePauseMs', 'maxIntervalMs'],
    'ms',
    (_, options) => new PhiAccrualDetector(options),
  ),
  'JoinedOptions.timeout': timed('ms', ({ peer }, timeout) => {
    const options = { clock: getPeerPort(peer).clock, transport: new MemoryTransport(new World()) }
    const waiting = new Telepathine(0, never, options).on('error', () => undefined)
    return ends(waiting.start().joined({ timeout }))
  }),
  'StopOptions.drainMS': timed('ms', ({ peer }, drainMS) => ends(peer.stop({ drainMS, grace: 0 }))),
  'StopOptions.grace': timed('ms', ({ peer }, grace) => ends(peer.stop({ grace }))),
  ...each('SignalOptions', ['drainMS', 'grace', 'timeoutMS'], 'ms', (_, stopOnSignals) => {
    return new Telepathine(0, [], { stopOnSignals }).stop()
  }),
  ...each('StopOptions', ['timeoutMS'], 'ms', (_, options) => new Telepathine(0).stop(options)),

  'CallOptions.timeout': timed('ms', ({ work }, timeout) => ends(work.request('hang', 1, { timeout }))),
  'GatherOptions.ttl': timed('ms', ({ work }, ttl) => ends(work.gather('hang', 1, { ttl }).result())),
  'WaitOptions.timeout': timed('ms', ({ work }, timeout) => ends(work.waitFor('nobody', { timeout }))),
  'WithdrawOptions.grace': timed('ms', ({ withdraw }, grace) => ends(withdraw({ grace }))),
  'Dispatcher.stop': timed('ms', ({ work }, grace) => ends(work.stop({ grace }))),
  'EnqueueOptions.delay': timed('ms', async ({ work, runs }, delay) => {
    await work.enqueue('run', 1, { delay })
    return () => runs.length > 0
  }),
  'EnqueueOptions.timeout': timed('ms', async ({ work }, timeout) => {
    return ends(work.outcome(await work.enqueue('hang', 1, { timeout, attempts: 1 })))
  }),
  ...each('EnqueueOptions', ['backoff'], 'ms', ({ work }, options) => work.enqueue('run', 1, options)),
  ...each('EnqueueOptions', ['expiresAt'], 'timestamp', ({ work }, options) => work.enqueue('run', 1, options)),
  'Call.retryAfter': timed('ms', async ({ work }, ms) => {
    let invalid: unknown
    const failOnce = (_: unknown, call: Call): void => {
      if (call.attempt > 1) return
      try {
        call.retryAfter(ms)
      } catch (error) {
        invalid = error
      }
      throw new Error('status 429')
    }
    const name = `retried ${typeof ms} ${ms}`
    work.serve(name, failOnce, { durable: true })
    const outcome = work.outcome(await work.enqueue(name, 1, { backoff: 1 }), { timeout: Infinity })
    return ends(outcome.then(() => invalid && Promise.reject(invalid)))
  }),
  'OutcomeOptions.timeout': timed('ms', async ({ work }, timeout) => {
    return ends(work.outcome(await work.enqueue('hang'), { timeout }))
  }),
  'Dispatcher.schedule': untimed('ms', ({ work }, when) => work.schedule('run', when)),
  ...each('ScheduleOptions', ['expiresAfter', 'backoff', 'timeout'], 'ms', ({ work }, options) => {
    return work.schedule('run', 60_000, 1, options)
  }),
  'DiscardOptions.before': untimed('timestamp', ({ work }, before) => work.discardAll('run', { before }), ['ISO date']),
  ...each('QueueOptions', ['keep'], 'ms', async (_, options) => (await openQueue('memory:', options)).close()),
  'QueueFaults.latencyMs': untimed('ms', ({ queue }, ms) => queue.setFaults({ latencyMs: ms && [0, ms] })),
  'LockOptions.wait': timed('ms', ({ queue }, wait) => ends(queue.lock('held', () => 1, { wait }))),
  'Store.set': timed('timestamp', async ({ store }, at) => {
    await store.set('k', 1, at)
    return async () => (await store.get('k')) === undefined
  }),
  'Store.update': timed('timestamp', async ({ store }, at) => {
    await store.update('k', () => 1, at)
    return async () => (await store.get('k')) === undefined
  }),
  ...each('SessionStoreOptions', ['lifetimeMS'], 'ms', ({ store }, options) => sessionStore(session, store, options)),

  'EntityCallOptions.timeout': timed('ms', ({ entities }, timeout) => ends(entities.get('k', { timeout }).hang())),
  ...each('EntitiesOptions', ['leaseMS'], 'ms', ({ work }, options) => new Entities(work, hangs, options)),
  ...each('EntityDefinition', ['idleMS'], 'ms', (_, options) => defineEntity('e', { methods: { never }, ...options })),

  ...each('MapperOptions', ['timeout'], 'ms', ({ peer }, options) => new Mapper(peer, options)),
  ...each(
    'MapperOptions',
    ['agent_timeout', 'agentTimeout', 'offline_redelivery_frequency', 'offlineRedeliveryFrequency'],
    'seconds',
    ({ peer }, options) => new Mapper(peer, options),
  ),
  ...each('AgentOptions', ['ping_time', 'pingTime'], 'seconds', ({ peer }, options) => new Agent(peer, options)),
  ...each('PushOptions', ['timeout'], 'ms', ({ peer }, options) => new Mapper(peer).push('/a/b', 1, options)),
  'Mapper.stop': untimed('ms', ({ peer }, grace) => new Mapper(peer).stop({ grace })),
  ...each('BroadcastOptions', ['timeout'], 'ms', async (_, options) => {
    const sent = new Agent(new Telepathine(0)).broadcastFile(import.meta.filename, options)
    // The peer was never started, so valid options lead to another error.
    await sent.catch((error: unknown) => isArgumentError(error) && Promise.reject(error))
  }),
  'Job.setTTL': untimed('ms', ({ peer }, ms) => new Servent({ peer }).createWorker('w', never).distribute().setTTL(ms)),

  ...each('FileInputOptions', ['settleMS'], 'ms', (_, options) => resolveFileConfig('FileInput', 'a', options)),
  ...each('FileSyncOptions', ['rememberDeletedMS'], 'ms', (_, options) => resolveFileConfig('FileSync', 'a', options)),
  ...each('TrashOptions', ['maxAgeMS'], 'ms', (_, trash) => resolveFileConfig('FileSync', 'a', { trash })),
  ...each('AppHostOptions', ['grace'], 'ms', ({ peer }, options) => new AppHost(peer, options)),
  ...each('DeployOptions', ['expires'], 'timestamp', (_, options) => {
    return deployApp(packed, { app: 'a', version: 1, cluster: 'c', privateKey, ...options })
  }),

  'Simulation.run': untimed('ms', (_, ms) => new Simulation({ peers: 1 }).run(ms)),
  'Simulation.pause': untimed('ms', ({ sim }, ms) => sim.pause(0, ms)),
  'Simulation.skewClock': untimed('ms', ({ sim }, ms) => sim.skewClock(0, ms)),
  'Network.clog': untimed('ms', (_, ms) => new Simulation({ peers: 2 }).network.clog(0, 1, ms)),
  'SimulationOptions.latencyMs': untimed('ms', (_, ms) => new Simulation({ peers: 1, latencyMs: ms && [0, ms] })),
}

const stepMs = 500
/** Longer than every finite default. */
const horizonMs = 35_000

/** Uses a parameter, and returns the error or the time until its effect. */
async function observe(scene: Scene, { use }: Parameter, value: unknown): Promise<number | 'accepted' | Error> {
  const { sim } = scene
  const startedAt = sim.now()
  try {
    const used = Promise.resolve(use(scene, value))
    const isUsed = ends(used)
    await sim.run(0)
    while (!(await isUsed())) await sim.run(stepMs)
    const effect = await used
    if (effect === undefined) return 'accepted'
    for (; sim.now() - startedAt < horizonMs; await sim.run(stepMs)) {
      const [isDone] = await Promise.all([effect(), sim.run(0)])
      if (isDone) return sim.now() - startedAt
    }
    return Infinity
  } catch (error) {
    if (isArgumentError(error)) return error
    throw error
  }
}

seeded('a time parameter works as meant or throws', 5, async (t, seed) => {
  const seconds = 3 + seededRandom(seed).below(10)
  const ms = seconds * 1_000
  const warnings = await captureWarnings(async () => {
    for (const [name, parameter] of Object.entries(parameters)) {
      const duration = parameter.unit === 'seconds' ? seconds : ms
      const scene = await createScene()
      const at = scene.sim.now() + ms
      const forms = {
        'numeric string': String(duration),
        'string with a unit': `${seconds}s`,
        'timestamp string': String(at),
        'ISO date': new Date(at).toISOString(),
        // The right form comes last, to show that the rejected ones had no effect.
        ...(parameter.unit === 'timestamp' ? { duration, right: at } : { timestamp: at, right: duration }),
      }
      for (const [form, value] of Object.entries(forms)) {
        const result = await observe(scene, parameter, value)
        const isRight =
          form === 'right' || parameter.accepts?.includes(form)
            ? result === 'accepted' || (typeof result === 'number' && Math.abs(result - ms) <= stepMs)
            : result instanceof Error && result.message.includes(String(value))
        t.ok(isRight, `${name} with the ${form} ${value}: ${String(result)}`)
      }
      const omitted = await observe(await createScene(), parameter, undefined)
      const nulled = await observe(await createScene(), parameter, null)
      t.equal(nulled instanceof Error || nulled, omitted instanceof Error || omitted, `${name} with null`)
    }
  })
  t.strictSame(
    warnings.filter((text) => /must be|timestamp|duration/.test(text)),
    [],
  )
})

t.test('the table has every time option of the public API', async (t) => {
  const surface = readFileSync(join(import.meta.dirname, 'surface/present.txt'), 'utf8')
  const names = [...surface.matchAll(/export interface (\w+Options)\b.*\n([^]*?)\n {2}}/g)].flatMap(([, owner, body]) =>
    [...body!.matchAll(/^ +(?:readonly )?(\w+)\?: number/gm)].map(([, name]) => `${owner}.${name}`),
  )
  const times = names.filter((name) =>
    /\.\w*(M[Ss]$|time|ttl|delay|backoff|grace|keep|wait$|expires|frequency)/i.test(name),
  )
  t.ok(times.length > 40)
  t.strictSame(
    times.filter((name) => !(name in parameters)),
    [],
  )
})
