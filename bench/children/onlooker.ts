/** The worker thread that samples the main thread's CPU time for a `MainThreadSampler`. */
import { parentPort } from 'node:worker_threads'
import { cpuMsAt, mainThreadClock, readBothClocks, type CpuTimeSample } from '../lib/thread-time.js'

const threadMs = mainThreadClock()
const readings: CpuTimeSample[] = []
const read = (): number => readings.push(readBothClocks(threadMs))

setInterval(read, 4)
parentPort?.on('message', (moments: number[]) => {
  read()
  const cpuTimes = moments.map((at) => cpuMsAt(readings, at))
  parentPort?.postMessage(cpuTimes, [])
  readings.splice(0, readings.length - 1)
})
