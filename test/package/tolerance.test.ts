import { generateKeyPairSync } from 'node:crypto'
import t, { type Test } from 'tap'
import { AppHost, deployApp } from '../../lib/apps/index.js'
import { FileOutput } from '../../lib/files/index.js'
import { PhiAccrualDetector, type Telepathine } from '../../lib/index.js'
import { Mapper } from '../../lib/nanite/index.js'
import { NCAgent } from '../../lib/netcluster/index.js'
import { Servent } from '../../lib/servent/index.js'
import { createAdapter } from '../../lib/socketio/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { parseEnqueueSettings } from '../../lib/work/options.js'
import { Simulation } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { World } from '../fixtures/world.js'

const tenYears = 10 * 365 * 86_400_000

interface Scene {
  readonly t: Test
  readonly world: World
  readonly a: Telepathine
  readonly b: Telepathine
}

/**
 * A call that an earlier release accepted, and the warning that it now causes, if any. The `call` function makes its
 * own assertions about the result.
 */
type Row = readonly [name: string, warning: RegExp | undefined, call: (scene: Scene) => unknown]

async function timer({ t, world, a }: Scene, method: 'after' | 'every', ms: unknown, expected: number[]) {
  const began = world.now
  const times: number[] = []
  a[method](ms as number, () => times.push(Math.round(world.now - began)))
  await world.run(50)
  t.strictSame(times, expected)
}

async function event({ world, a, b }: Scene, duration: unknown): Promise<void> {
  let isHeard = false
  b.hear('e', () => (isHeard = true))
  a.say('e', 1, duration as number)
  await world.until(() => isHeard)
}

async function expiry({ t, world, a, b }: Scene, expiresAt: number): Promise<void> {
  a.set('k', 1)
  await world.until(() => b.getRemote(a.name, 'k') === 1)
  t.equal(a.set('k', 2, expiresAt), true)
  t.equal(a.get('k'), undefined)
  await world.until(() => b.getRemote(a.name, 'k') === undefined)
}

async function work({ t, world, a }: Scene, use: (work: Dispatcher) => Promise<unknown>): Promise<void> {
  const dispatcher = new Dispatcher(a)
  dispatcher.serve('echo', (value) => value)
  await t.resolves(world.settle(use(dispatcher)))
  await world.settle(dispatcher.stop())
}

const long = /is a duration in milliseconds, got 315360000000, which looks like a timestamp$/
const passed = /^expiresAt must be unix time in milliseconds, .* This time is in the past$/

const calls: readonly Row[] = [
  [
    'after() with a string',
    /^ms of after\(\) must be a number, got "20"/,
    (scene) => timer(scene, 'after', '20', [20]),
  ],
  [
    'every() with a string',
    /^ms of every\(\) .* it is treated as 20$/,
    (scene) => timer(scene, 'every', '20', [20, 40]),
  ],
  ['after() with null', /got null; it is treated as 0$/, (scene) => timer(scene, 'after', null, [0])],
  ['say() with a duration of ten years', long, (scene) => event(scene, tenYears)],
  ['say() with a string duration', /^durationMS must be a number, got "5000"/, (scene) => event(scene, '5000')],
  [
    'say() with a null duration',
    /^durationMS must be a number, got null/,
    ({ a }) => a.say('e', 1, null as never, true),
  ],
  ['set() with an expiry time of 0', passed, (scene) => expiry(scene, 0)],
  ['set() with a duration instead of an expiry time', passed, (scene) => expiry(scene, 60_000)],
  ['set() with a negative expiry time', passed, (scene) => expiry(scene, -Infinity)],
  [
    'watch() with a number as its options',
    /^options of watch\(\) must be an object/,
    ({ a }) => a.watch('k', 5 as never),
  ],
  [
    'stop() with a number',
    /^options of stop\(\) must be an object/,
    ({ a, world }) => world.settle(a.stop(5 as never)),
  ],
  ['stop() with null', undefined, ({ a, world }) => world.settle(a.stop(null as never))],
  [
    'request() with a timeout of ten years',
    long,
    (scene) => work(scene, (w) => w.request('echo', 1, { timeout: tenYears })),
  ],
  [
    'gather() with a TTL of ten years',
    long,
    (scene) => work(scene, (w) => w.gather('echo', 1, { ttl: tenYears }).result()),
  ],
  [
    'waitFor() with a timeout of ten years',
    long,
    (scene) => work(scene, (w) => w.waitFor('echo', { timeout: tenYears })),
  ],
  ['a grace period of ten years', long, (scene) => work(scene, (w) => w.stop({ grace: tenYears }))],
  ['a delay of ten years', long, () => parseEnqueueSettings({ delay: tenYears }, 0, Date.now())],
  ['a job that expires at 0', passed, () => parseEnqueueSettings({ expiresAt: 0 }, 0, Date.now())],
  [
    'a mapper with a timeout of ten years',
    long,
    ({ a, world }) => world.settle(new Mapper(a, { timeout: tenYears }).stop()),
  ],
  [
    'a servent job with a TTL of ten years',
    long,
    () =>
      new Servent()
        .createWorker('job', () => 1)
        .distribute()
        .setTTL(tenYears),
  ],
  ['an unknown NCAgent option that is undefined', undefined, () => new NCAgent({ odd: undefined } as object)],
]

const odd = { odd: 1 } as object
const unknown = (call: string): RegExp =>
  new RegExp(String.raw`^${call}\(\) ignores the unknown option odd: known are `)
const packed = { sha256: '0'.repeat(64), bytes: 1, unpackedBytes: 1, files: 1 }

const unknownOptions: readonly Row[] = [
  ['createAdapter', ({ a }: Scene) => createAdapter(a, odd)] as const,
  ['new PhiAccrualDetector', () => new PhiAccrualDetector(odd)] as const,
  ['new Simulation', () => new Simulation({ peers: 1, ...odd })] as const,
  ['Simulation.crash', () => new Simulation({ peers: 1 }).crash(0, odd)] as const,
  ['network.set', () => new Simulation({ peers: 1 }).network.set(odd)] as const,
  ['network.link', () => new Simulation({ peers: 2 }).network.link(0, 1, odd)] as const,
  ['new AppHost', ({ a }: Scene) => new AppHost(a, odd)] as const,
  ['AppHost.stop', ({ a, world }: Scene) => world.settle(new AppHost(a).stop(odd))] as const,
  ['AppHost.run', ({ t, a }: Scene) => t.throws(() => new AppHost(a).run('a/b', { ...odd, peers: 0 }))] as const,
  [
    'deployApp',
    () => {
      const privateKey = String(generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }))
      deployApp(packed, { app: 'a', version: 1, cluster: 'c', privateKey, ...odd })
    },
  ] as const,
].map(([name, call]) => [`an unknown option of ${name}`, unknown(name), call])

for (const [name, warning, call] of [...calls, ...unknownOptions]) {
  t.test(`questionable input is still accepted, as in earlier releases: ${name}`, async (t) => {
    const world = new World()
    const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
    const warnings = await captureWarnings(() => call({ t, world, a, b }))
    t.equal(warnings.length, warning === undefined ? 0 : 1)
    if (warning !== undefined) t.match(warnings[0], warning)
    await world.stop()
  })
}

t.test('options work with either spelling of the unit suffix, Ms or MS', async (t) => {
  t.strictSame(new Simulation({ peers: 1, latencyMS: [7, 8] } as object).network.usual.latencyMs, [7, 8])
  const phis = [{ firstIntervalMs: 10 }, { firstIntervalMS: 10 } as object].map((options) => {
    const detector = new PhiAccrualDetector(options)
    detector.expect(0)
    return detector.phi(20)
  })
  t.equal(phis[0], phis[1])
})

t.test('APIs that have always rejected unknown options still throw, and suggest the closest name', async (t) => {
  const peer = new World().peer()
  const refused: readonly (readonly [nearest: string, call: () => unknown])[] = [
    ['deletionMS', () => peer.map('m', { deletion: 1 } as object)],
    ['maxPending', () => new Dispatcher(peer, { maxPendin: 1 } as object)],
    ['agentTimeout', () => new Mapper(peer, { agent_timout: 1 } as object)],
    ['maxFileSize', () => new FileOutput(peer, 'out', { maxFilesize: 1 } as object)],
    ['socketdir', () => new NCAgent({ socketDir: 'a' } as object)],
  ]
  for (const [nearest, call] of refused) {
    t.throws(call, { code: 'ERR_OPTION', message: new RegExp(`: the nearest known is ${nearest}$`) })
  }
})
