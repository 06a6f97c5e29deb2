/** The thread of an `Onlooker`. */
import { parentPort } from 'node:worker_threads'
import { cpuMsAt, mainThreadClock, readTogether, type Reading } from '../lib/thread-time.js'

const threadMs = mainThreadClock()
const readings: Reading[] = []
const read = (): number => readings.push(readTogether(threadMs))

setInterval(read, 4)
parentPort?.on('message', (moments: number[]) => {
  read()
  const answer = moments.map((at) => cpuMsAt(readings, at))
  parentPort?.postMessage(answer, [])
  readings.splice(0, readings.length - 1)
})
