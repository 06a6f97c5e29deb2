/**
 * Measures the initial sync of a shared map with and without the `compress` option. Every sync uses new processes, and
 * its values are verified afterward. The scenarios with a 10 Mbit/s link need root and iproute2.
 *
 * - `link`: 5 MB of package manifests over the link, always compared with a raw TCP stream, with and without Brotli.
 *   The targets are at most 0.55 times the plain stream's time, and 1.15 times the compressed stream's.
 * - `loopback`, `loopback-50`: the CPU cost for 5 MB and 50 MB of manifests.
 * - `random-link`, `random-loopback`: 5 MB of random bytes. The target is at most 1.05 times as long with the option.
 *
 * ```
 * node --import tsx bench/compress.ts [--quick] [link loopback loopback-50 random-link random-loopback]
 * ```
 */
import type { CompressCommands } from './children/compress.js'
import type { JsonStreamCommands } from './children/json-stream.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { compareOption } from './lib/compare-option.js'
import { installedManifests, randomEntries, repeatToSize } from './lib/data-sets.js'
import { saveEntries } from './lib/entries.js'
import { runOverThrottledLink } from './lib/linked-pair.js'
import { hosts, startNetwork, type ThrottledLink } from './lib/throttled-link.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { sleep } from './lib/time.js'

type Peer = Child<CompressCommands>
type Stream = Child<JsonStreamCommands>

const manifests = (bytes: number) => repeatToSize(installedManifests(), bytes)
const scenarios = {
  link: { entries: manifests, size: 5e6, compare: compareOnLink },
  loopback: { entries: manifests, size: 5e6, compare: compareOnLoopback },
  'loopback-50': { entries: manifests, size: 50e6, compare: compareOnLoopback },
  'random-link': { entries: randomEntries, size: 5e6, compare: compareOnLink },
  'random-loopback': { entries: randomEntries, size: 5e6, compare: compareOnLoopback },
}
const args = readArguments(Object.keys(scenarios))
const selectedScenarios = Object.entries(scenarios).filter(([part]) => args.runsPart(part))
if (selectedScenarios.some(([, { compare }]) => compare === compareOnLink)) await startNetwork()

/**
 * How long the donor gets to finish the background work from its writes, which would otherwise inflate its measured CPU
 * time.
 */
const donorIdleDelayMs = args.quick ? 100 : 1_000
const loopback = ['127.0.0.1', '127.0.0.1'] as const

async function measureInitialSync(
  donor: Peer,
  joiner: Peer,
  addresses: readonly [string, string],
  file: string,
  compress: boolean,
) {
  const seed = await donor.call('hold', addresses[0], file, compress)
  await sleep(donorIdleDelayMs)
  const cpuBefore = await donor.call('cpuMs')
  const joined = await joiner.call('join', addresses[1], seed, compress)
  const sourceCpuMs = (await donor.call('cpuMs')) - cpuBefore
  await joiner.call('verify', file, joined.size)
  return { ...joined, sourceCpuMs }
}

function compareOnLink(part: string, file: string): Promise<MetricResult[]> {
  const toResult = (time: number, link: ThrottledLink) => ({ time, 'traffic to the receiver': link.deliveredBytes() })
  const measure = (compress: boolean) =>
    runOverThrottledLink('compress', async (donor: Peer, joiner: Peer, link) => {
      const { ms } = await measureInitialSync(donor, joiner, hosts, file, compress)
      return toResult(ms, link)
    })
  const stream = (brotli: boolean) => () =>
    runOverThrottledLink('json-stream', async (sender: Stream, receiver: Stream, link) => {
      await sender.call('listen', hosts[0], file, brotli)
      const ms = await receiver.call('download', hosts[0], brotli)
      await receiver.call('verify', file)
      return toResult(ms, link)
    })
  const units = { time: 'ms', 'traffic to the receiver': 'bytes' }
  const rivals = part === 'link' ? { tcp: stream(false), tcpBrotli: stream(true) } : {}
  // Always include the raw TCP streams, even without `--rivals`, because they need no installation.
  return compareOption({ includesSystem: () => true }, { part, units, rounds: args.repetitions ?? 5, measure, rivals })
}

function compareOnLoopback(part: string, file: string, megabytes: number): Promise<MetricResult[]> {
  async function measure(compress: boolean) {
    const pair = (await spawnChildren<CompressCommands>(2, 'compress')) as [Peer, Peer]
    const { ms, cpuMs, sourceCpuMs, received } = await measureInitialSync(...pair, loopback, file, compress).finally(
      () => endAll(pair),
    )
    return {
      time: ms / megabytes,
      'source CPU time': sourceCpuMs / megabytes,
      'receiver CPU time': cpuMs / megabytes,
      received,
    }
  }
  const units = { time: 'ms/MB', 'source CPU time': 'ms/MB', 'receiver CPU time': 'ms/MB', received: 'bytes' }
  return compareOption(args, { part, units, rounds: args.repetitions ?? 9, measure })
}

const results: MetricResult[] = []
for (const [part, { entries, size, compare }] of selectedScenarios) {
  const bytes = args.quick ? size / 10 : size
  results.push(...(await compare(part, saveEntries(entries(bytes)), bytes / 1e6)))
}
report('compress', results, args)
process.exit()
