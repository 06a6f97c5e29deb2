import type { Writer } from './bytes.js'
import { counterMax, Malformed, Reader } from './bytes.js'
import type { GossipConfig } from '../config.js'
import { readOpening, skipRecords, startsWithMetadata, writeOpening } from './records.js'
import { identify } from '../identity.js'
import type { Member } from '../membership/member.js'
import type { Mesh, StoppedState } from '../membership/mesh.js'
import { readName } from './message.js'
import { readHeading, EntryProofs, LogSignature } from '../signing/log-signature.js'
import type { SignatureHeading } from '../signing/log-signature.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/** Room for the numbers that close a section, and for the end of the message. */
const closingBytes = 28

/** Marks before each section of a message, and after the last one. */
const sectionFollows = 1
const noMoreSections = 0
/** Event count field of a log without events; see `KeySpace.eventCountField`. */
const noEventsSaid = 1

/** Result of reading one section. */
export interface SectionOutcome {
  /** Undefined if the section was ignored: about this peer, an older incarnation, or a member beyond `maxPeers`. */
  readonly member: Member | undefined
  /** Entries before the section are missing. */
  readonly gap: boolean
  /** Highest version that the sender knows. */
  readonly latest: number
  readonly reached: number
  /** It contained new entries. */
  readonly advanced: boolean
  /** It made the member known. */
  readonly introduced: boolean
  /** Only the owner of the log can send the missing entries. */
  readonly onlyOwner?: true
  /** Name of a peer that is said to be alive, but was ignored because a higher incarnation of it was forgotten. */
  readonly doubted?: string | undefined
}

/** Receives the heartbeats in sections: `beat` is proven, `claimed` is what the sender reported. */
export type HeartbeatListener = (member: Member, beat: number, claimed: number, now: number) => void

interface Parked {
  readonly member: Member
  readonly sender: string
  readonly from: number
  readonly bytes: Uint8Array
}

/**
 * Reads and writes the sections of a message. Each section is a delta of one log:
 *
 *     name  incarnation  state [stopped ms ago]  beat  gc  from  [heading]  records…  end  to  latest
 *     [event count field, if to = latest]
 *
 * In signed logs, the fields outside the signature could be invented by the sender. So they count for less:
 *
 * - A heartbeat counts if the owner signed it, or sent the message itself.
 * - A report that the owner left only makes it dead, so that a heartbeat can revive it.
 * - A resync removes entries that the log does not name. So only the owner can cause one.
 */
export class Sections {
  readonly #mesh: Mesh
  readonly #config: GossipConfig
  readonly #heardOf: HeartbeatListener
  /** Sections that arrived before earlier entries. Bounded by `parkedMax` and `parkedBytesMax`. */
  #parked: Parked[] = []
  #parkedBytes = 0
  /** Highest incarnation of the own name that others know, if above the current one; otherwise 0. */
  higherIncarnation = 0

  constructor(mesh: Mesh, config: GossipConfig, heardOf: HeartbeatListener) {
    this.#mesh = mesh
    this.#config = config
    this.#heardOf = heardOf
  }

  /**
   * Writes the entries of a member's log after `from`, while the writer stays below the length `end`. With `atLeastOne`
   * the first record is written regardless of its size. With a `receiver`, entries beyond its limits are left out.
   *
   * @returns the version reached; if it equals `from`, nothing was written
   */
  write(
    writer: Writer,
    member: Member,
    from: number,
    end: number,
    atLeastOne: boolean,
    now: number,
    receiver?: Member,
  ): number {
    const { space, identity, metadata, capabilities } = member
    space?.sign()
    const start = writer.length
    writer.u8(sectionFollows)
    writer.text(identity.name)
    writer.varint(identity.incarnation)
    if (member.isLive) writer.u8(0)
    else {
      writer.u8(member.state === 'dead' ? 1 : 2)
      writer.varint(Math.max(0, Math.round(now - member.lostAt)))
    }
    writer.varint(member.beat)
    writer.varint(member.gcVersion)
    writer.varint(from)
    const run = space?.signature?.write(writer, from === 0)
    const until = end - closingBytes
    let to = from
    // An omission has no proof. In a signed log only the owner may send one, for as long as it lives.
    const mayOmit = run === undefined || member === this.#mesh.self || !member.isLive
    const accepted = mayOmit ? receiver?.capabilities?.limits : undefined
    const limits = accepted && { limits: accepted, takesAny: !member.isLive }
    if (space !== undefined) to = space.writeRecords(writer, from, until, atLeastOne, now, run, limits)
    else if (metadata !== undefined) to = writeOpening(writer, { metadata, capabilities }, from, until, atLeastOne)
    if (to === from) {
      writer.truncate(start)
      return from
    }
    writer.varint(to)
    // The receiver must not wait for entries that this peer cannot send.
    const latest = space?.completeUntil(from, limits) ?? member.maxVersion
    writer.varint(latest)
    if (to < latest) return to
    writer.varint(to < member.maxVersion ? 0 : space === undefined ? noEventsSaid : space.eventCountField)
    return to
  }

  /** Ends the list of sections. */
  end(writer: Writer): void {
    writer.u8(noMoreSections)
  }

  /**
   * Reads and applies all sections of a message. Throws {@link Malformed}; sections before the malformed one stay
   * applied.
   */
  readAll(reader: Reader, sender: string, now: number, each: (outcome: SectionOutcome) => void): void {
    for (;;) {
      const mark = reader.u8()
      if (mark === noMoreSections) return
      if (mark === sectionFollows) each(this.#read(reader, sender, now))
      else {
        // Sections of a later release begin with their length.
        reader.skip(reader.length(this.#config.maxFrameBytes))
        reader.unknown++
      }
    }
  }

  #read(reader: Reader, sender: string, now: number): SectionOutcome {
    const start = reader.at
    const name = readName(reader)
    const incarnation = reader.counter()
    const stopped = readStopped(reader)
    const beat = reader.counter()
    const gc = reader.counter()
    const from = reader.counter()
    const { self, signatureProvider } = this.#mesh
    const known = this.#mesh.named(name)
    const isKnown = known?.identity.incarnation === incarnation
    const heading = signatureProvider && readHeading(reader, from === 0)
    const signature = heading && this.#verifyHeading(heading, name, incarnation, known)
    const isVerified = heading === undefined || signature !== undefined
    if (known === self && incarnation > self.identity.incarnation && isVerified) {
      this.higherIncarnation = Math.max(this.higherIncarnation, incarnation)
    }
    const isFromOwner = heading === undefined || name === sender
    const isReturning = known === undefined && this.#mesh.isPast(identify(name, incarnation).id)
    const head = signature === undefined ? counterMax : signature.head
    if (gc > head) throw new Malformed('beyond what its owner signed')
    const proofs = (): EntryProofs | undefined => heading && new EntryProofs(signature, heading.signedHead)
    // A new member must come with the beginning of its log, which holds its metadata.
    const canAdd = isVerified && (isKnown || (from === 0 && startsWithMetadata(reader, this.#config, proofs())))
    // This peer joins, and started later than the owner: all that the log holds is from before its time.
    const isPast = canAdd && !isKnown && !isReturning && this.#mesh.isJoining && incarnation < self.identity.incarnation
    const pastVersion = isPast ? this.#peek(reader, from, heading) : undefined
    // Nothing may throw between adding a member and applying its metadata.
    const provenBeat = isFromOwner ? beat : heading.signedHead.beat
    const end = isFromOwner || stopped === undefined ? stopped : { how: 'dead' as const, agoMs: stopped.agoMs }
    const member = canAdd ? this.#mesh.getOrAdd(name, incarnation, provenBeat, end, now) : undefined
    if (member === undefined || member === self) {
      const to = this.#skip(reader, from, heading)
      const isOlder = known !== undefined && known.identity.incarnation >= incarnation
      const gap = from > 0 && !isOlder
      const doubted = stopped === undefined && this.#mesh.isBelowForgotten(name, incarnation) ? name : undefined
      return { member: undefined, gap, latest: to, reached: 0, advanced: false, introduced: false, doubted }
    }
    if (signature !== undefined) this.#mesh.spaceOf(member, now).signature = signature
    if (stopped === undefined) this.#heardOf(member, provenBeat, beat, now)
    else if (now >= this.#mesh.backlog.until) this.#mesh.heardAt(member, now - stopped.agoMs - 1, now)
    const before = member.maxVersion
    if (from === 0 && gc === 0 && member.space === undefined) {
      const to = this.#readOpening(member, reader, now)
      if (to > 0) {
        return { member, gap: false, latest: to, reached: to, advanced: before < to, introduced: before === 0 }
      }
    }
    const wasIntroduced = member.introduced
    const needsResync = before < gc && member.gcVersion < gc
    if (!isFromOwner && (member.space?.isResyncing === true || (needsResync && member.space?.holdsEntries === true))) {
      const latest = this.#skip(reader, from, heading)
      return { member, gap: true, latest, reached: before, advanced: false, introduced: false, onlyOwner: true }
    }
    if (from > before || (needsResync && from > 0)) {
      const latest = this.#skip(reader, from, heading)
      this.#park(member, sender, from, reader.source.subarray(start, reader.at))
      return { member, gap: true, latest, reached: before, advanced: false, introduced: false }
    }
    // During a resync, a sender that is itself behind the collected tombstones could bring back deleted keys.
    const mayBeBehind = before < member.gcVersion && gc < member.gcVersion && !needsResync
    if (mayBeBehind && this.#peek(reader, from, heading) < member.gcVersion) {
      const latest = this.#skip(reader, from, heading)
      return { member, gap: false, latest, reached: before, advanced: false, introduced: false }
    }
    const space = this.#mesh.spaceOf(member, now)
    if (needsResync) space.resync(gc)
    if (pastVersion !== undefined) space.pastVersion = pastVersion
    try {
      const isGone = stopped !== undefined && (isFromOwner || !member.isLive)
      space.readRecords(reader, from, now, proofs(), isGone ? 'any' : isFromOwner ? 'oversized' : 'none')
      const to = reader.counter()
      const latest = reader.counter()
      if (to < from || latest < to || latest > head) throw new Malformed('versions do not rise, or too far')
      const stated = to === latest ? reader.varint() : 0
      let sequence = stated > 0 ? stated - 1 : undefined
      if (heading !== undefined && sequence !== undefined) {
        sequence = to === heading.signedHead.head ? heading.signedHead.sequence : undefined
      }
      space.finishDelta(to, latest, sequence)
      const introduced = !wasIntroduced && member.introduced
      const advanced = needsResync || space.maxVersion > before
      if (!space.canRefill || !member.isLive) return { member, gap: false, latest, reached: to, advanced, introduced }
      space.resync(space.gcVersion)
      return { member, gap: true, latest, reached: 0, advanced, introduced, onlyOwner: true }
    } finally {
      if (space.maxVersion !== before) {
        this.#mesh.markChanged(member, now)
        if (this.#parkedBytes > 0) this.#retry(member, now)
      }
    }
  }

  /**
   * Reads a log with nothing but its opening, like most logs, without creating a {@link KeySpace}. Returns its version,
   * or 0 if there are more entries.
   */
  #readOpening(member: Member, reader: Reader, now: number): number {
    const { at, source } = reader
    const opening = readOpening(reader, this.#config)
    if (opening === undefined) return 0
    const { metadata, capabilities } = opening
    const to = capabilities === undefined ? 1 : 2
    // A truncated section is read as usual, so that its complete records are applied before it is rejected.
    const closing = [to, to, noEventsSaid]
    if (reader.left < closing.length || closing.some((byte, i) => source[reader.at + i] !== byte)) {
      reader.at = at
      return 0
    }
    reader.skip(closing.length)
    if (member.maxVersion >= to) return to
    if (capabilities !== undefined) this.#mesh.setCapabilities(member, capabilities)
    this.#mesh.introduce(member, metadata)
    this.#mesh.markChanged(member, now)
    return to
  }

  /**
   * Verifies the heading of a signed log; throws {@link Malformed} if its owner did not sign it. Undefined for unknown
   * owners without a trusted certificate, and for older incarnations.
   */
  #verifyHeading(
    heading: SignatureHeading,
    name: string,
    incarnation: number,
    known: Member | undefined,
  ): LogSignature | undefined {
    const { signatureProvider, self } = this.#mesh
    if (signatureProvider === undefined) return undefined
    if (known !== undefined && known.identity.incarnation > incarnation) return undefined
    const isKnown = known?.identity.incarnation === incarnation
    if (isKnown && known === self) return self.space?.signature
    const { certificate, signedHead, root } = heading
    if (!isKnown && certificate === undefined) return undefined
    const owner = { cluster: this.#config.cluster, name, incarnation }
    const signature = isKnown
      ? known.space?.signature
      : LogSignature.forPeer(signatureProvider, owner, certificate as Uint8Array)
    if (signature === undefined || signature.accept(signedHead, root)) return signature
    throw new Malformed(`not signed by ${name}`)
  }

  /** Skips the rest of a section, and returns the sender's latest version. */
  #skip(reader: Reader, from: number, heading: SignatureHeading | undefined): number {
    skipRecords(reader, this.#config, from, heading && new EntryProofs(undefined, heading.signedHead))
    const to = reader.counter()
    const latest = reader.counter()
    if (to < from || latest < to) throw new Malformed('versions do not rise')
    if (to === latest) reader.varint()
    return latest
  }

  /** Like `#skip`, but the reader stays where it is. */
  #peek({ source, at, end }: Reader, from: number, heading: SignatureHeading | undefined): number {
    return this.#skip(new Reader(source, at, end), from, heading)
  }

  #park(member: Member, sender: string, from: number, bytes: Uint8Array): void {
    const { parkedMax, parkedBytesMax } = thresholds
    if (bytes.length > parkedBytesMax / 4) return void crossings.parkedBytesMax++
    this.#parked.push({ member, sender, from, bytes: bytes.slice() })
    this.#parkedBytes += bytes.length
    while (this.#parked.length > parkedMax || this.#parkedBytes > parkedBytesMax) {
      crossings[this.#parked.length > parkedMax ? 'parkedMax' : 'parkedBytesMax']++
      this.#parkedBytes -= (this.#parked.shift() as Parked).bytes.length
    }
  }

  /** Applies parked sections that fit now that the log has grown. */
  #retry(member: Member, now: number): void {
    const fits = (parked: Parked): boolean => parked.member === member && parked.from <= member.maxVersion
    const mine = this.#parked.filter(fits)
    if (mine.length === 0) return
    this.#parked = this.#parked.filter((parked) => !fits(parked))
    for (const { bytes } of mine) this.#parkedBytes -= bytes.length
    for (const { bytes, sender } of mine) this.#read(new Reader(bytes), sender, now)
  }
}

function readStopped(reader: Reader): StoppedState | undefined {
  const state = reader.u8()
  if (state === 0) return undefined
  if (state > 2) throw new Malformed('unknown state')
  return { how: state === 1 ? 'dead' : 'left', agoMs: reader.counter() }
}
