/** Fuzzes the loading of the files that the `persistShared` option writes. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { formatErrorMessage } from '../../lib/common/disk/stored.js'
import { mix32, updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { Reader } from '../../lib/gossip/wire/bytes.js'
import { Telepathine } from '../../lib/index.js'
import { FileEncoder } from '../../lib/maps/persistence/file-encoder.js'
import { type Frame, FrameScanner, headerBytes } from '../../lib/maps/persistence/frames.js'
import { RunMerger } from '../../lib/maps/persistence/restore.js'
import { UptimeTracker } from '../../lib/maps/persistence/uptime/tracker.js'
import { decodeUptime } from '../../lib/maps/persistence/uptime/uptime.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { writtenShared } from '../common/fixtures/written.js'

const clock = { now: () => 1e9, wall: () => Date.UTC(2027, 0, 3), after: () => () => {}, soon: () => () => {} }

/** Returns the seed inputs: complete files, and the body of each of their frames. */
export function savedFiles(): Uint8Array[] {
  return readdirSync(join(writtenShared, '1'))
    .sort()
    .flatMap((name) => {
      const file = readFileSync(join(writtenShared, '1', name))
      return [file, ...scan(file, 0).map(({ end }, i, all) => file.subarray((all[i - 1]?.end ?? 0) + headerBytes, end))]
    })
}

/**
 * Loads the input twice: as a whole file, and as the body of a frame with a valid checksum. Then checks that the loaded
 * data can be read and saved again.
 */
export function loadSavedFile(bytes: Uint8Array): void {
  const peer = new Telepathine(0, [], { clock })
  const parts = getPeerPort(peer).getInstance(SharedRegistry)!.tables.peer
  const store = parts.gossip.tables
  const saver = { name: parts.name, gossip: parts.gossip, clock, uptime: new UptimeTracker(parts) }
  const load = (file: Uint8Array): boolean => {
    const all = scan(file, 0)
    assert.deepEqual(scan(file, 100), all, "the size of the chunks doesn't matter")
    const frames = all.filter(({ metadata }) => formatErrorMessage('shared data', metadata) === undefined).toReversed()
    if (frames[0] === undefined) return false
    saver.uptime.add(decodeUptime(frames[0].metadata.uptime) ?? { time: 0, days: [] })
    const merger = new RunMerger(store, clock, frames[0].metadata)
    return frames.map(({ metadata, start, end }) => merger.merge(metadata, new Reader(file, start, end))).every(Boolean)
  }
  load(bytes)
  load(asFrame(bytes))
  assert.ok(store.bytes <= 20 * bytes.length, 'memory is proportional to the file')
  for (const table of store.all()) table.check()
  for (const name of peer.mapNames()) assert.equal([...peer.map(name).entries()].length, peer.map(name).size)
  for (const name of peer.counterNames()) assert.ok(Number.isFinite(peer.counter(name).value))
  assert.ok(
    load(Buffer.concat([...new FileEncoder(saver, { run: 'fuzz', file: 0 }).encodeSnapshot()])),
    'it can be saved',
  )
}

function scan(file: Uint8Array, extraBytes: number): Frame[] {
  const scanner = new FrameScanner(file.length)
  const frames: Frame[] = []
  for (let reads = 0; !scanner.isDone; reads++) {
    const end = scanner.offset + scanner.neededBytes
    assert.ok(reads <= file.length && end <= file.length, 'the reads are bounded by the file')
    frames.push(...scanner.scan(file.subarray(scanner.offset, end + extraBytes)))
  }
  return frames
}

function asFrame(body: Uint8Array): Uint8Array {
  const header = Buffer.alloc(headerBytes)
  for (const [i, word] of [body.length, mix32(~body.length), updateChecksum(initialChecksum, body)].entries())
    header.writeUInt32BE(word, 4 * i)
  return Buffer.concat([header, body])
}
