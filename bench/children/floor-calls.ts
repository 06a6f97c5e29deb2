/**
 * Floor for calls, the least that Node.js can do: length-prefixed msgpackr frames on one connection, one write for each
 * turn, and callbacks without promises.
 */
import { connect, createServer, type Socket } from 'node:net'
import { Packr } from 'msgpackr/pack'
import type { Run } from '../lib/calling.js'
import { payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

type Message = [slot: number, value: string]

const packr = new Packr({ useRecords: false })
/** The messages of a turn take less than half of this. */
const slabBytes = 256 << 10
/** The callback of each call under way, by its slot. */
const waiting: ((answer: string) => void)[] = []
let send: (message: Message) => void

/** Returns a function that sends messages. Those of one turn lie side by side, and leave in one write. */
function writer(socket: Socket): (message: Message) => void {
  let slab = Buffer.allocUnsafe(slabBytes)
  let [written, used] = [0, 0]
  const flush = (): void => {
    socket.write(slab.subarray(written, used))
    if (used > slabBytes / 2) [slab, used] = [Buffer.allocUnsafe(slabBytes), 0]
    written = used
  }
  socket.setNoDelay()
  return (message) => {
    if (used === written) process.nextTick(flush)
    const bytes = packr.pack(message)
    slab.set(bytes, slab.writeUInt32LE(bytes.length, used))
    used += 4 + bytes.length
  }
}

/** Decodes each message where it lies. */
function read(socket: Socket, each: (message: Message) => void): void {
  let rest: Buffer | undefined
  socket.on('data', (chunk: Buffer) => {
    const bytes = rest === undefined ? chunk : Buffer.concat([rest, chunk])
    let at = 0
    while (at + 4 <= bytes.length) {
      const end = at + 4 + bytes.readUInt32LE(at)
      if (end > bytes.length) break
      each(packr.unpack(bytes, { start: at + 4, end }) as Message)
      at = end
    }
    rest = at < bytes.length ? bytes.subarray(at) : undefined
  })
}

const commands = {
  listen: () =>
    new Promise<number>((resolve) => {
      const server = createServer((socket) => read(socket, writer(socket.on('error', () => {}))))
      server.listen(0, '127.0.0.1', () => resolve((server.address() as { port: number }).port))
    }),

  connect: (port: number) =>
    new Promise<void>((resolve) => {
      const socket = connect(port, '127.0.0.1', resolve)
      send = writer(socket)
      read(socket, ([slot, value]) => waiting[slot]?.(value))
    }),

  /** Like `flood` of `calling.ts`, with callbacks. */
  flood: (inflight: number, ms: number) =>
    new Promise<Run>((resolve) => {
      const latencies: number[] = []
      const begun = now()
      let [count, running, isOver] = [0, inflight, false]
      setTimeout(() => (isOver = true), ms)
      let at = performance.now()
      for (let slot = 0; slot < inflight; slot++) {
        waiting[slot] = () => {
          if (inflight === 1) {
            const done = performance.now()
            latencies.push(done - at)
            at = done
          }
          if (!isOver) return send([slot, payload(count++)])
          if (--running > 0) return
          const perSecond = (count / (now() - begun)) * 1_000
          resolve({ perSecond, latencies: latencies.sort((a, b) => a - b), failures: {} })
        }
        send([slot, payload(count++)])
      }
    }),
}

/** Commands for the parent process. */
export type FloorCallsCommands = typeof commands

serve(commands)
