import { cpus, loadavg, release, totalmem } from 'node:os'
import { sleep } from '../lib/time.js'

/** The machine's background load around the time of a measurement. */
export interface BackgroundLoad {
  /** The load average over the preceding minute, which includes the previous measurement. */
  average: number
  /** CPU utilization across all cores, in percent, in the second before and the second after the measurement. */
  busy: [before: number, after: number]
}

export function describeMachine(): string {
  const cores = `${cpus().length} cores of ${cpus()[0]?.model.trim()}`
  const system = `${process.platform} ${release()} ${process.arch}`
  return `${cores}, ${Math.round(totalmem() / 2 ** 30)} GB, ${system}, Node.js ${process.version}`
}

/** Runs a measurement, and samples the background load before and after, while none of its processes is running. */
export async function withBackgroundLoad<T>(measure: () => Promise<T>): Promise<[T, BackgroundLoad]> {
  const [average, before] = [Number(loadavg()[0]?.toFixed(1)), await busyPercent()]
  return [await measure(), { average, busy: [before, await busyPercent()] }]
}

async function busyPercent(): Promise<number> {
  const before = cpuTimes()
  await sleep(1_000)
  const after = cpuTimes()
  return Math.round((100 * (after.busy - before.busy)) / (after.all - before.all))
}

function cpuTimes(): { busy: number; all: number } {
  let [busy, all] = [0, 0]
  for (const { user, nice, sys, irq, idle } of cpus().map(({ times }) => times)) {
    busy += user + nice + sys + irq
    all += user + nice + sys + irq + idle
  }
  return { busy, all }
}
