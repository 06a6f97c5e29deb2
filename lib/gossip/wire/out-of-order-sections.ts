import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import type { Member } from '../membership/member.js'

export interface BufferedSection {
  readonly member: Member
  readonly sender: string
  readonly from: number
  readonly bytes: Uint8Array
}

/**
 * Buffers sections that arrived before earlier entries of their log. Bounded by `maxParkedSections` and
 * `maxParkedBytes`.
 */
export class OutOfOrderSections {
  #sections: BufferedSection[] = []
  #bytes = 0

  /**
   * Buffers a copy of a section, and evicts the oldest ones if the buffer is full. Ignores a section that is larger
   * than a quarter of `maxParkedBytes`.
   */
  add(section: BufferedSection): void {
    const { maxParkedSections: maxParked, maxParkedBytes } = thresholds
    if (section.bytes.length > maxParkedBytes / 4) return void thresholdHits.maxParkedBytes++
    this.#sections.push({ ...section, bytes: section.bytes.slice() })
    this.#bytes += section.bytes.length
    while (this.#sections.length > maxParked || this.#bytes > maxParkedBytes) {
      thresholdHits[this.#sections.length > maxParked ? 'maxParkedSections' : 'maxParkedBytes']++
      this.#bytes -= (this.#sections.shift() as BufferedSection).bytes.length
    }
  }

  /** Removes and returns the sections that can now be applied, because the member's replica has reached their start. */
  takeReady(member: Member): readonly BufferedSection[] {
    if (this.#bytes === 0) return noSections
    const isReady = (section: BufferedSection): boolean =>
      section.member === member && section.from <= member.maxVersion
    const ready = this.#sections.filter(isReady)
    if (ready.length > 0) this.#sections = this.#sections.filter((section) => !isReady(section))
    for (const { bytes } of ready) this.#bytes -= bytes.length
    return ready
  }
}

const noSections: readonly BufferedSection[] = []
