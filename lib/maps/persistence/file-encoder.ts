import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { iterateRows } from '../../gossip/state/row-remap.js'
import { isMapOrCounter, type TableStore } from '../../gossip/tables/store.js'
import { EntryEncoder } from '../../gossip/tables/stream.js'
import { Writer } from '../../gossip/wire/bytes.js'
import type { SharedDataDeps } from '../shared-tables.js'
import { type FrameMetadata, writeFrame } from './frames.js'
import type { RowsByTable } from './unsaved-keys.js'
import type { UptimeTracker } from './uptime/tracker.js'
import { encodeUptime } from './uptime/uptime.js'

export type PersistencePeer = Pick<SharedDataDeps, 'name' | 'gossip' | 'clock'> & { readonly uptime: UptimeTracker }

/**
 * Encodes maps and counters for one `persistShared` file, as chunks that each contain whole frames (see `frames.ts`).
 * The tables may be modified between chunks.
 */
export class FileEncoder {
  /** The total size of the chunks encoded so far, in bytes. */
  bytes = 0
  readonly #peer: PersistencePeer
  readonly #fileId: Pick<FrameMetadata, 'run' | 'file'>

  constructor(peer: PersistencePeer, id: Pick<FrameMetadata, 'run' | 'file'>) {
    this.#peer = peer
    this.#fileId = id
  }

  encodeSnapshot(): Iterable<Uint8Array> {
    return this.#encodeChunks(allRows(this.#peer.gossip.tables), { complete: true })
  }

  /**
   * Encodes the changed table entries. Yields a frame even if there are none, to record that the peer is still running.
   */
  encodeChanges(rows: RowsByTable): Iterable<Uint8Array> {
    return this.#encodeChunks(rows, {})
  }

  *#encodeChunks(rows: RowsByTable, lastFrame: Pick<FrameMetadata, 'complete'>): Iterable<Uint8Array> {
    const [chunk, entries] = [new Writer(), new Writer()]
    let frame = this.#startFrame()
    for (const [table, tableRows] of rows) {
      for (const row of tableRows) {
        frame.encoder.write(entries, table, row, frame.now)
        if (entries.length < thresholds.persistFrameBytes) continue
        thresholdHits.persistFrameBytes++
        writeFrame(chunk, this.bytes + chunk.length, frame.metadata, entries.take())
        if (chunk.length >= thresholds.persistChunkBytes) {
          thresholdHits.persistChunkBytes++
          yield this.#takeChunk(chunk)
        }
        frame = this.#startFrame()
      }
    }
    writeFrame(chunk, this.bytes + chunk.length, { ...frame.metadata, ...lastFrame }, entries.take())
    yield this.#takeChunk(chunk)
  }

  #startFrame(): { encoder: EntryEncoder; now: number; metadata: FrameMetadata } {
    const { name, gossip, clock, uptime } = this.#peer
    gossip.signWrites()
    const now = clock.now()
    const times = { now: Math.floor(now), wall: Math.floor(clock.wall()), uptime: encodeUptime(uptime.read()) }
    const { cluster } = gossip.view.config
    const metadata = { cluster, ...this.#fileId, ...times, signed: gossip.tables.isSigned || undefined }
    return { encoder: new EntryEncoder(name), now, metadata }
  }

  #takeChunk(chunk: Writer): Uint8Array {
    this.bytes += chunk.length
    return chunk.take()
  }
}

/**
 * Yields each map and counter with the row numbers of its entries. It skips tables that are added during iteration, and
 * keys that are added to a table after its iteration has started, so that a snapshot finishes no matter how fast the
 * application writes.
 */
function* allRows(store: TableStore): RowsByTable {
  for (const table of Array.from(store.all())) {
    if (isMapOrCounter(table.prefix)) yield [table, iterateRows(table, { includeAdded: false })]
  }
}
