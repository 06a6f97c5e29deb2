/** Floor for joining: keys and values over one TCP connection, in lists that msgpackr has packed in advance. */
import { connect, createServer } from 'node:net'
import { pack, unpack } from 'msgpackr/pack'
import { readFrames } from '../lib/frames.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { stopwatch, type Elapsed } from '../lib/time.js'

/** Keys in a list, which then has about the size of one read. */
const listKeys = 500

/** A frame with the keys from `first` on, each before its value. */
function frameOf(first: number, count: number): Buffer {
  const numbers = Array.from({ length: Math.min(listKeys, count - first) }, (_, i) => first + i)
  const list = pack(numbers.flatMap((n) => [keyName(n), payload(n)]))
  const head = Buffer.alloc(4)
  head.writeUInt32LE(list.length)
  return Buffer.concat([head, list])
}

const commands = {
  /** Starts the owner, which sends all keys to each client. Like a peer, it holds them encoded. */
  own: (count: number) =>
    new Promise<number>((resolve) => {
      const frames = Array.from({ length: Math.ceil(count / listKeys) }, (_, i) => frameOf(i * listKeys, count))
      const all = Buffer.concat(frames)
      const server = createServer((socket) => socket.on('error', () => {}).write(all))
      server.listen(0, '127.0.0.1', () => resolve((server.address() as { port: number }).port))
    }),

  /** Connects and receives all keys. Returns the duration. */
  join: (port: number, count: number) =>
    new Promise<Elapsed>((resolve) => {
      const keys = new Map<string, string>()
      const watch = stopwatch()
      const socket = connect(port, '127.0.0.1').setNoDelay()
      readFrames(socket, (message) => {
        const list = unpack(message) as string[]
        for (let i = 0; i < list.length; i += 2) keys.set(list[i] as string, list[i + 1] as string)
        if (keys.size === count) {
          resolve(watch())
          socket.destroy()
        }
      })
    }),
}

/** Commands for the parent process. */
export type FloorKeysCommands = typeof commands

serve(commands)
