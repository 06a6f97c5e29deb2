import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { Member } from '../membership/member.js'

export interface Parked {
  readonly member: Member
  readonly sender: string
  readonly from: number
  readonly bytes: Uint8Array
}

/** Sections that arrived before earlier entries of their log. Bounded by `parkedMax` and `parkedBytesMax`. */
export class ParkedSections {
  #sections: Parked[] = []
  #bytes = 0

  /** Copies the bytes. The oldest sections give way. */
  add(parked: Parked): void {
    const { parkedMax, parkedBytesMax } = thresholds
    if (parked.bytes.length > parkedBytesMax / 4) return void crossings.parkedBytesMax++
    this.#sections.push({ ...parked, bytes: parked.bytes.slice() })
    this.#bytes += parked.bytes.length
    while (this.#sections.length > parkedMax || this.#bytes > parkedBytesMax) {
      crossings[this.#sections.length > parkedMax ? 'parkedMax' : 'parkedBytesMax']++
      this.#bytes -= (this.#sections.shift() as Parked).bytes.length
    }
  }

  /** Removes and returns the sections that a member's log has caught up with. */
  takeFitting(member: Member): readonly Parked[] {
    if (this.#bytes === 0) return none
    const fits = (parked: Parked): boolean => parked.member === member && parked.from <= member.maxVersion
    const fitting = this.#sections.filter(fits)
    if (fitting.length > 0) this.#sections = this.#sections.filter((parked) => !fits(parked))
    for (const { bytes } of fitting) this.#bytes -= bytes.length
    return fitting
  }
}

const none: readonly Parked[] = []
