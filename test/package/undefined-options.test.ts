import { generateKeyPairSync } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { AppHost, deployApp } from '../../lib/apps/index.js'
import { resolveFileConfig } from '../../lib/files/options.js'
import { PhiAccrualDetector } from '../../lib/index.js'
import { parseAgentOptions, parseMapperOptions, parseRequestOptions } from '../../lib/nanite/options.js'
import { checkConfig } from '../../lib/netcluster/config.js'
import { NCAgent } from '../../lib/netcluster/index.js'
import { checkOptions, checkSayOptions, checkStopOptions } from '../../lib/peer/option-checks.js'
import { checkFaults } from '../../lib/queue/memory/faults.js'
import { Servent } from '../../lib/servent/index.js'
import { createAdapter } from '../../lib/socketio/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import * as work from '../../lib/work/options.js'
import { Simulation } from '../../simulation/index.js'

const surface = readFileSync(join(import.meta.dirname, 'surface/present.txt'), 'utf8')

/** Returns an object with every field of the given public interfaces set to `value`. */
function fill(value: null | undefined, ...interfaces: readonly string[]): Record<string, undefined> {
  const names = interfaces.flatMap((name) => {
    const [, body = ''] = new RegExp(`export interface ${name}\\b.*\\n([^]*?)\\n  }`).exec(surface) ?? []
    const found = body.match(/(?<=^ +(readonly )?)\w+(?=\??:)/gm)
    if (found === null) throw new Error(`the surface has no interface ${name}`)
    return found
  })
  return Object.fromEntries(names.map((name) => [name, value as undefined]))
}

const readers: Readonly<Record<string, (options: object) => unknown>> = {
  TelepathineOptions: checkOptions,
  HTTPOptions: (http) => checkOptions({ http }),
  PhiOptions: (phi) => checkOptions({ phi }),
  SayOptions: checkSayOptions,
  StopOptions: checkStopOptions,
  PhiAccrualOptions: (options) => {
    const detector = new PhiAccrualDetector(options)
    for (const now of [0, 900, 2_000]) detector.heartbeat(now)
    return detector.deadline(8)
  },
  DispatcherOptions: work.parseDispatcherOptions,
  ServeOptions: work.parseServeOptions,
  WithdrawOptions: work.readExplicitGrace,
  CallOptions: work.parseCallSettings,
  TagChoice: (tags) => work.parseCallSettings({ tags }),
  GatherOptions: work.parseGatherOptions,
  WaitOptions: work.parseWaitOptions,
  DeadOptions: work.parseDeadLetterOptions,
  QueueFaults: checkFaults,
  FileInputOptions: (options) => resolveFileConfig('FileInput', 'a', options),
  FileOutputOptions: (options) => resolveFileConfig('FileOutput', 'a', options),
  FileSyncOptions: (options) => resolveFileConfig('FileSync', 'a', options),
  AgentOptions: parseAgentOptions,
  MapperOptions: parseMapperOptions,
  'RequestOptions PushOptions': (options) => parseRequestOptions(options, 'request', parseMapperOptions({})),
  NCConfig: (options) => checkConfig({ ...options, channels: { control: {} } }),
  NCChannelConfig: (options) => checkConfig({ channels: { control: options } }),
  SimulationOptions: (options) => {
    const { peers, network } = new Simulation(options)
    return [peers.length, network.usual]
  },
  Conditions: (changes) => {
    const { network } = new Simulation({ peers: 2, loss: 0.5 })
    network.set(changes)
    network.link(0, 1, changes)
    return network.usual
  },
}

for (const value of [undefined, null]) {
  const unset = (...interfaces: readonly string[]) => fill(value, ...interfaces)

  t.test(`an option set to ${value} is equivalent to omitting it`, async (t) => {
    for (const [names, read] of Object.entries(readers)) t.strictSame(read(unset(...names.split(' '))), read({}), names)
  })

  t.test(`apps, adapters, maps and streams accept options set to ${value}`, async (t) => {
    const peer = new Simulation({ peers: 1 }).add()
    const privateKey = generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }).toString()
    const packed = { sha256: 'a'.repeat(64), bytes: 1, unpackedBytes: 1, files: 1 }
    const deployment = { app: 'a', version: 1, cluster: 'a', privateKey }
    t.strictSame(
      deployApp(packed, { ...unset('DeployOptions'), ...deployment }).signed,
      deployApp(packed, deployment).signed,
    )
    t.doesNotThrow(() => new Servent({ ...unset('TelepathineOptions'), peer }))
    t.doesNotThrow(() => new NCAgent(unset('NCAgentOptions')))
    t.doesNotThrow(() => createAdapter(peer, unset('SocketIOAdapterOptions')))
    t.doesNotThrow(() => peer.map('a', unset('SharedMapOptions')))
    t.doesNotThrow(() => peer.watch('a', unset('StreamOptions')).end())
    await new AppHost(peer, unset('AppHostOptions')).stop()
  })

  t.test(`jobs, schedules and locks accept options set to ${value}`, async (t) => {
    const sim = new Simulation({ peers: 1 })
    const queue = await openQueue('memory:', unset('QueueOptions'))
    const dispatcher = new Dispatcher(sim.add(), { queue })
    dispatcher.serve('a', () => 7, { durable: true })
    await sim.run(100)
    const results = (async () => {
      await dispatcher.schedule('a', 60_000, 1, unset('ScheduleOptions'))
      const token = await dispatcher.enqueue('a', 1, unset('EnqueueOptions'))
      return [
        await dispatcher.outcome(token, unset('OutcomeOptions')),
        (await dispatcher.schedules()).map(({ id, missed, overlap }) => [id, missed, overlap]),
        (await dispatcher.jobs('a', unset('JobsOptions'))).jobs,
        await queue.lock('a', () => 8, unset('LockOptions')),
      ]
    })()
    await sim.run(2_000)
    t.strictSame(await results, [7, [['a', 'last', 'allow']], [], 8])
  })
}
