import { createServer } from 'node:http'
import t, { type Test } from 'tap'
import { defineEntity, Entities, type EntitiesOptions } from '../../lib/entities/index.js'
import { FileSync } from '../../lib/files/index.js'
import { Telepathine } from '../../lib/index.js'
import { parseMapperOptions, parseRequestOptions } from '../../lib/nanite/options.js'
import { checkConfig } from '../../lib/netcluster/config.js'
import { checkOptions } from '../../lib/peer/option-checks.js'
import { Dispatcher, openQueue, type Select } from '../../lib/work/index.js'
import { parseCallSettings, parseEnqueueSettings, parseGatherOptions } from '../../lib/work/options.js'
import { certificatesOf } from '../fixtures/tls.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { served } from '../http/fixtures/ask.js'
import { socketFolder } from '../netcluster/fixtures/channels.js'

const tls = certificatesOf('one')
const channels = { control: {} }
const request = (how: object) => parseRequestOptions(how, 'request', parseMapperOptions({}))

async function openAndClose(t: Test, name?: string): Promise<void> {
  const queue = await openQueue(`file:${await socketFolder(t)}/queue`, { name })
  await queue.close()
}

async function sync(t: Test, config: object): Promise<void> {
  const peer = await served(t)
  await new FileSync(peer, await socketFolder(t), config).close()
}

async function host(options: EntitiesOptions, hasQueue: boolean): Promise<void> {
  const peer = await new Telepathine(0).start().joined()
  await using queue = hasQueue ? await openQueue('memory:') : undefined
  const type = defineEntity('room', { state: () => 0, methods: { get: () => 0 } })
  await new Entities(new Dispatcher(peer, { queue }), type, options).stop()
  await peer.stop({ grace: 0 })
}

type Use = (t: Test) => unknown

/** For each option, a usage in which it has no effect, followed by similar usages that must not warn. */
const cases: Readonly<Record<string, readonly [ignored: Use, ...fine: Use[]]>> = {
  'http.private': [
    (t) => served(t, { http: { private: true } }),
    (t) => served(t, { http: { private: true, token: 'long-secret' } }),
    (t) => served(t, { http: { private: true, path: '/cluster' }, server: createServer() }),
    (t) => served(t, { http: true }),
  ],
  udp: [() => checkOptions({ tls, udp: true }), () => checkOptions({ tls }), () => checkOptions({ udp: true })],
  select: [
    () => parseGatherOptions({ select: 'random' }),
    () => parseGatherOptions({ select: 'all' }),
    () => parseGatherOptions({ select: (workers) => workers }),
  ],
  backoff: [
    () => parseEnqueueSettings({ attempts: 1, backoff: 5 }, 0, 0),
    () => parseEnqueueSettings({ attempts: 1 }, 0, 0),
    () => parseEnqueueSettings({ backoff: 5 }, 0, 0),
  ],
  name: [(t) => openAndClose(t, 'a'), (t) => openAndClose(t)],
  leaseMS: [() => host({ leaseMS: 1_000 }, false), () => host({ leaseMS: 1_000 }, true)],
  maxOpen: [
    () => host({ maxOpen: 10, host: false }, false),
    () => host({ maxOpen: 10 }, false),
    () => host({ maxOpen: undefined, host: false }, false),
  ],
  waitForLease: [() => host({ waitForLease: true }, false), () => host({ waitForLease: true }, true)],
  maxMemoryBytes: [() => host({ maxMemoryBytes: 1_000 }, true), () => host({ maxMemoryBytes: 1_000 }, false)],
  source: [(t) => sync(t, { source: 'a' }), (t) => sync(t, {})],
  selector: [() => request({ target: 'a', selector: () => [] }), () => request({ selector: () => [] })],
  seeds: [
    () => checkConfig({ channels, connecttonet: false, seeds: ['127.0.0.1:1'] }),
    () => checkConfig({ channels, connecttonet: false, seeds: [], addr: '224.0.0.0', port: 4454 }),
    () => checkConfig({ channels, seeds: ['127.0.0.1:1'] }),
  ],
}

for (const [option, [ignored, ...fine]] of Object.entries(cases)) {
  t.test(`the ${option} option causes a warning only if it has no effect`, async (t) => {
    const warnings = await captureWarnings(() => ignored(t))
    t.equal(warnings.length, 1)
    t.match(warnings[0], `option ${option} has no effect`)
    for (const use of fine) t.strictSame(await captureWarnings(() => use(t)), [], String(use))
  })
}

t.test('combining the target and select options warns only if select is a load balancing strategy', async (t) => {
  const warningsFor = (select: Select) => captureWarnings(() => parseCallSettings({ target: 'a', select }))
  for (const select of ['all', { key: 'a' }, () => []] as const) t.strictSame(await warningsFor(select), [])
  t.match(await warningsFor('random'), ['option select has no effect with target'])
})
