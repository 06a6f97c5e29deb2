/**
 * Either end of a raw TCP stream of JSON lines. With Brotli, each chunk is compressed separately and prefixed with its
 * length.
 */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { Readable } from 'node:stream'
import { brotliCompressSync, brotliDecompressSync, constants } from 'node:zlib'
import { thresholds } from '../../lib/common/pure/thresholds.js'
import { loadEntries, toJsonLine } from '../lib/entries.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

/** A fixed port is safe, because the process has its own network namespace. */
const port = 9_000
const lengthBytes = 4
/**
 * The chunk size that a peer typically uses. An initial sync sends each batch as one chunk, so chunks are usually well
 * below the 64 KiB limit.
 */
const chunkBytes = thresholds.transferBatchBytes
/**
 * The same Brotli settings as in lib/net/tcp/compression.ts. That module isn't reused here, because its overhead would
 * then appear on both sides of the comparison.
 */
const params = { [constants.BROTLI_PARAM_QUALITY]: 1, [constants.BROTLI_PARAM_LGWIN]: 16 }
const received: Buffer[] = []

const toJsonLines = (file: string): Buffer => Buffer.from(loadEntries(file).map(toJsonLine).join(''))

function* compressChunks(content: Buffer): Generator<Buffer> {
  for (let at = 0; at < content.length; at += chunkBytes) {
    const chunk = brotliCompressSync(content.subarray(at, at + chunkBytes), { params })
    const header = Buffer.alloc(lengthBytes)
    header.writeUInt32BE(chunk.length)
    yield Buffer.concat([header, chunk])
  }
}

async function* decompressChunks(reads: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let pending = Buffer.alloc(0)
  for await (const read of reads) {
    pending = Buffer.concat([pending, read])
    while (pending.length >= lengthBytes) {
      const end = lengthBytes + pending.readUInt32BE()
      if (pending.length < end) break
      yield brotliDecompressSync(pending.subarray(lengthBytes, end))
      pending = pending.subarray(end)
    }
  }
}

const commands = {
  /** Serves the entries in `file`. Like a peer, it encodes them in advance and compresses them while it sends. */
  async listen(address: string, file: string, brotli: boolean): Promise<void> {
    const content = toJsonLines(file)
    const server = createServer((socket) => Readable.from(brotli ? compressChunks(content) : [content]).pipe(socket))
    await once(server.listen(port, address), 'listening')
  },

  /** Returns the time from connecting until the last byte has been received and decompressed. */
  async download(host: string, brotli: boolean): Promise<number> {
    const started = now()
    const socket: AsyncIterable<Buffer> = connect(port, host)
    for await (const bytes of brotli ? decompressChunks(socket) : socket) received.push(bytes)
    return now() - started
  },

  verify(file: string): void {
    if (!Buffer.concat(received).equals(toJsonLines(file))) throw new Error(`the stream differs from ${file}`)
  },
}

/** Commands for the parent process. */
export type JsonStreamCommands = typeof commands

serve(commands)
