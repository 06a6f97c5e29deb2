import { cpus, loadavg, release, totalmem } from 'node:os'
import { sleep } from '../lib/time.js'

/** What else the machine did around a measurement. */
export interface BackgroundLoad {
  /** The load average of the minute before. It includes the previous measurement. */
  average: number
  /** The percentage of all cores that was in use in the second before, and in the second after. */
  busy: [before: number, after: number]
}

export function describeMachine(): string {
  const cores = `${cpus().length} cores of ${cpus()[0]?.model.trim()}`
  const system = `${process.platform} ${release()} ${process.arch}`
  return `${cores}, ${Math.round(totalmem() / 2 ** 30)} GB, ${system}, Node.js ${process.version}`
}

/** Runs a measurement, and looks at the other load while none of its processes runs. */
export async function withLoad<T>(measure: () => Promise<T>): Promise<[T, BackgroundLoad]> {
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
