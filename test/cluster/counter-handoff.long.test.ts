import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import type { TelepathineOptions } from '../../lib/index.js'
import { bundle } from '../fixtures/bundle.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { buildCurrentPackage, releasedPackage } from '../fixtures/release.js'
import { Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { counterShares } from '../http/fixtures/counter-shares.js'
import type { CountingReport } from './fixtures/counting-peer.js'

t.setTimeout(fileTimeoutMs)

const podCount = 3
const counterCount = 10
const network = 'the key of this test'
const present = await buildCurrentPackage(t)
const program = await bundle(join(import.meta.dirname, 'fixtures/counting-peer.ts'), join(present, 'counting-peer.mjs'))

t.test('with counterHandoff, 30 restarts add no counter shares', async (t) => {
  await restartUnderTraffic(t, { counterHandoff: true, restarts: 30, sharesPerRestart: 0 })
})

t.test('without counterHandoff, each restart adds a share per counter', async (t) => {
  await restartUnderTraffic(t, { counterHandoff: false, restarts: 3, sharesPerRestart: counterCount })
})

interface Plan {
  readonly counterHandoff: boolean
  readonly restarts: number
  readonly sharesPerRestart: number
}

/**
 * Replaces the current-version peers (pods) one at a time while a peer on the previous release stays up. Checks the
 * counter totals and the number of shares.
 */
async function restartUnderTraffic(t: Test, plan: Plan): Promise<void> {
  const { counterHandoff, restarts, sharesPerRestart } = plan
  const old = await startPeer(t, await releasedPackage(), {}, counterCount, [])
  const startPod = (): Promise<Peer> => startPeer(t, present, { counterHandoff }, counterCount, [old.name])
  const pods: Peer[] = []
  while (pods.length < podCount) pods.push(await startPod())
  const writers = (): Peer[] => [old, ...pods]
  const sharesOfAll = (): Promise<number[]> => Promise.all(writers().map(counterShares))
  const sharesAfter = (count: number): number => writers().length * counterCount + count * sharesPerRestart
  await until(async () => (await sharesOfAll()).every((shares) => shares === sharesAfter(0)))

  const reports: CountingReport[] = []
  for (let done = 0; done < restarts; done++) {
    const index = done % podCount
    reports.push(await pods[index]!.stop())
    const successor = (pods[index] = await startPod())
    // The new pod has already incremented every counter.
    t.equal(await counterShares(successor), sharesAfter(done + 1), `shares after restart ${done + 1}`)
  }

  reports.push(...(await Promise.all(writers().map((peer) => peer.ask('pause')))))
  const expected = Array.from({ length: counterCount }, (_, i) =>
    reports.reduce((sum, { added }) => sum + added[i]!, 0),
  )
  for (const peer of writers()) {
    let totals: readonly number[] = []
    await until(async () => isDeepStrictEqual(({ totals } = await peer.ask('report')).totals, expected))
    t.strictSame(totals, expected, `exact totals on ${peer === old ? 'the previous release' : 'a pod'}`)
    t.equal(await counterShares(peer), sharesAfter(restarts), 'and the same number of shares')
  }
  await until(async () => (await old.ask('report')).livePeers === podCount)
}

interface Peer {
  readonly name: string
  readonly port: number
  ask(command: 'report' | 'pause'): Promise<CountingReport>
  /** Sends SIGTERM, waits for the exit, and returns the final report. */
  stop(): Promise<CountingReport>
}

/** Starts a peer process from the given package directory, and waits until it has joined. */
async function startPeer(
  t: Test,
  folder: string,
  options: TelepathineOptions,
  counters: number,
  seeds: readonly string[],
): Promise<Peer> {
  const args = [folder, JSON.stringify({ network, http: true, ...options }), `${counters}`, ...seeds]
  const script = new Script(t, program, args, {}, [], [])
  let read = 0
  async function nextReport(): Promise<CountingReport> {
    const hasReported = await script.prints((lines) => lines.length > read && script.stdout.endsWith('\n'))
    if (!hasReported) throw new Error(`a peer exited without a report: ${script.stderr}`)
    return JSON.parse(script.lines[read++]!) as CountingReport
  }
  const { name, port } = await nextReport()
  return {
    name,
    port,
    ask(command) {
      script.child.stdin!.write(`${command}\n`)
      return nextReport()
    },
    async stop() {
      script.child.kill('SIGTERM')
      const report = await nextReport()
      t.strictSame([await script.ended, script.stderr], [0, ''], 'a pod exits cleanly')
      return report
    },
  }
}
