/**
 * Runs one of the benchmarks in `bench/growth.ts` at one size. Each command returns the CPU time per operation, in
 * milliseconds.
 */
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { serve } from '../lib/serve.js'
import { sleep, until } from '../lib/time.js'

/** How often a scheduler polls for changes. */
const schedulerPollIntervalMs = 5_000

async function measureCpuMs(act: () => Promise<unknown>): Promise<number> {
  const before = process.cpuUsage()
  await act()
  const { user, system } = process.cpuUsage(before)
  return (user + system) / 1_000
}

/**
 * Returns the mean CPU time of `act` in each round, after an extra round to warm up the JIT. A round calls `act`
 * `steps` times, because the first few dozen calls of a short operation cost up to ten times as much as later ones,
 * regardless of the data size.
 */
async function measureRounds(rounds: number, steps: number, act: (at: number) => Promise<unknown>): Promise<number[]> {
  const results: number[] = []
  for (let round = 0; round <= rounds; round++) {
    const ms = await measureCpuMs(async () => {
      for (let step = 0; step < steps; step++) await act(round * steps + step)
    })
    results.push(ms / steps)
  }
  return results.slice(1)
}

async function inBatches(count: number, act: (at: number) => Promise<unknown>): Promise<void> {
  for (let from = 0; from < count; from += 1_000) {
    await Promise.all(Array.from({ length: Math.min(1_000, count - from) }, (_, i) => act(from + i)))
  }
}

async function createDispatcher(url: string): Promise<Dispatcher> {
  return new Dispatcher(await new Telepathine(0).start().ready(), { queue: await openQueue(url) })
}

/** Defines a daily schedule that won't be due during the benchmark. */
function schedule(work: Dispatcher, at: number): Promise<void> {
  const hour = (new Date().getUTCHours() + 2 + (Math.floor(at / 60) % 20)) % 24
  return work.schedule(`report-${at}`, `${at % 60} ${hour} * * *`, null, { timeZone: 'UTC' })
}

const commands = {
  /** Measures the cost of defining one schedule. */
  async define(url: string, count: number): Promise<number[]> {
    const work = await createDispatcher(url)
    await schedule(work, count)
    const ms = await measureCpuMs(async () => {
      for (let at = 0; at < count; at++) await schedule(work, at)
    })
    return [ms / count]
  },

  /** Measures the cost of one scheduler poll, including everything else that an idle peer does in that interval. */
  async idle(url: string, count: number, repetitions: number): Promise<number[]> {
    const work = await createDispatcher(url)
    await inBatches(count, (at) => schedule(work, at))
    await sleep(schedulerPollIntervalMs)
    return measureRounds(Math.min(repetitions, 3), 1, () => sleep(schedulerPollIntervalMs))
  },

  async delayed(url: string, names: number, repetitions: number): Promise<number[]> {
    const work = await createDispatcher(url)
    for (let at = 0; at < names; at++) work.serve(`job-${at}`, () => 1, { durable: true })
    await work.outcome(await work.enqueue(`job-${names - 1}`, 0))
    await sleep(1_000)
    return measureRounds(repetitions, 5, async () => work.outcome(await work.enqueue('job-0', 0, { delay: 100 })))
  },

  /** Measures the cost of cancelling a job that is waiting for its second attempt, behind all other delayed jobs. */
  async cancel(url: string, jobs: number, repetitions: number): Promise<number[]> {
    const work = await createDispatcher(url)
    await inBatches(jobs, () => work.enqueue('other', 0, { delay: 120_000 }))
    work.serve('failing', () => Promise.reject(new Error('as planned')), { durable: true })
    const steps = 20
    const tokens = await Promise.all(
      Array.from({ length: (repetitions + 1) * steps }, () => work.enqueue('failing', 0, { backoff: 300_000 })),
    )
    const isDelayed = async (): Promise<boolean> =>
      (await work.queues()).some(({ name, delayed }) => name === 'failing' && delayed === tokens.length)
    await until('the jobs have failed once', isDelayed, 20_000, 50)
    return measureRounds(repetitions, steps, async (at) => {
      if (!(await work.cancel(tokens[at] as string))) throw new Error('the job was not cancelled')
    })
  },

  /** Measures the combined cost for sender and receiver of events that each match one of many patterns. */
  async patterns(_: string, count: number, repetitions: number): Promise<number[]> {
    const sender = await new Telepathine(0).start().ready()
    const receiver = await new Telepathine(0, [sender.name]).start().joined()
    let heard = (): void => undefined
    for (let at = 0; at < count; at++) receiver.hear(`room:${at}:*`, () => heard())
    return measureRounds(repetitions, 5, async () => {
      let left = 500
      for (let at = 0; at < left; at++) sender.say(`room:${at % count}:message`, at, 600_000)
      await new Promise<void>((resolve) => (heard = () => void (--left === 0 && resolve())))
    })
  },

  /** Measures the combined cost for sender and receiver of events that each remove a one-time listener. */
  async listeners(_: string, count: number, repetitions: number): Promise<number[]> {
    const sender = await new Telepathine(0).start().ready()
    const receiver = await new Telepathine(0, [sender.name]).start().joined()
    for (let at = 0; at < count; at++) receiver.on(`say:reply:open-${at}`, () => undefined)
    return measureRounds(repetitions, 5, (step) =>
      inBatches(500, (at) => {
        sender.say(`reply:${step}-${at}`, at, 600_000)
        return new Promise((resolve) => receiver.once(`say:reply:${step}-${at}`, resolve))
      }),
    )
  },
}

/** Commands for the parent process. */
export type GrowthCommands = typeof commands

serve(commands)
