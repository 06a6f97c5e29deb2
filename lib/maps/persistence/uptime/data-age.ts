import type { FrameMetadata } from '../frames.js'
import type { SavedFile } from '../saved-file.js'
import { encodeUptime, mergeUptimes, type Uptime } from './uptime.js'

interface Deps {
  /** Whether the peer has seeds, and therefore a cluster whose deletions it may be missing. */
  hasSeeds(): boolean
  hasWritten(): boolean
}

/**
 * Dates the data that a run saves. Until the peer has been complete, it may still be missing its cluster's deletions,
 * so saving the loaded data again must not make that data look younger.
 */
export class DataAge {
  readonly #deps: Deps
  /** The dates of the newest merged file, which has the deletions that the older ones are missing. */
  #loaded: { readonly uptime: Uptime; readonly changedAt: number } | undefined
  #hasBeenComplete = false

  constructor(deps: Deps) {
    this.#deps = deps
  }

  onMerge({ uptime, changedAt }: SavedFile): void {
    if (changedAt === undefined) return
    const loaded = this.#loaded ?? { uptime, changedAt }
    this.#loaded = { uptime: mergeUptimes(loaded.uptime, uptime), changedAt: Math.max(loaded.changedAt, changedAt) }
  }

  onComplete(): void {
    this.#hasBeenComplete = true
  }

  get isInherited(): boolean {
    return this.#loaded !== undefined && !this.#hasBeenComplete && this.#deps.hasSeeds()
  }

  /** Returns the metadata that overrides the current dates in a frame that is written at `wall`. */
  metadata(wall: number): Pick<FrameMetadata, 'uptime' | 'changed'> {
    if (this.#loaded === undefined || !this.isInherited) return {}
    // A write renews the date that decides whether the file is held. Otherwise, a client that works offline would find
    // its latest writes missing at `ready()`, and set aside when it reconnects.
    const changed = this.#deps.hasWritten() ? wall : this.#loaded.changedAt
    return { uptime: encodeUptime(this.#loaded.uptime), changed }
  }
}
