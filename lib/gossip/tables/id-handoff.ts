import type { Random } from '../../common/pure/random.js'
import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { Outbox } from '../replication/outbox.js'
import { viewValue } from '../state/value-heap.js'
import type { Reader } from '../wire/bytes.js'
import type { TableRepairReceiver } from './repair-receiver.js'
import { startRepairMessage, Step } from './steps.js'
import type { Checksums } from './checksums.js'
import { readIds, writeIds, type IdRequest, type WriterIds } from './writer-ids.js'

/** The key that a peer has in its log while it holds spare IDs. Its value is the number of spares, in two bytes. */
export const sparesKey = '\0vspares'

/** How long a joining peer waits for an ID. It still accepts one that arrives later. */
const requestTimeoutMs = 2_000
/** How long a leaving peer waits for its heir to acknowledge the IDs. */
const ackTimeoutMs = 1_000

/** The dependencies of {@link IdHandoff}. */
export interface IdHandoffDeps {
  readonly ids: WriterIds
  readonly checksums: Checksums
  readonly memberList: MemberList
  readonly outbox: Outbox
  readonly random: Random
  readonly repairReceiver: Pick<TableRepairReceiver, 'enqueue' | 'isBusy'>
  /** Sets `sparesKey` in the local log, or deletes it if the value is undefined. */
  advertiseSpares(value: Uint8Array | undefined, now: number): void
  /** Postpones dropping the connection to a member that has left. */
  keepConnection(leaver: string, now: number): void
  /** Called when a request for an ID has been settled, with or without one. */
  requestSettled(now: number): void
}

/**
 * The `counterHandoff` option: passes writer IDs from leaving peers to joining ones, through a peer that keeps running.
 *
 *     leaving peer            heir                      joining peer
 *       offer   ──────────▶
 *               ◀──────────   claimsIds
 *       ids     ──────────▶
 *               ◀──────────   hasIds
 *                                        ◀──────────    wantsId
 *                             ids        ──────────▶    then a deep repair, unless the checksums match
 *
 * Two rules keep the totals exact, and neither depends on clocks or failure detection:
 *
 * 1. A peer forgets an ID before sending it, and sends it once, over a connection. A failure can lose it, but can't
 *    duplicate it.
 * 2. A peer accepts an ID only when it has the tables that the sender had after it stopped using that ID. The receiver
 *    checks this itself, because the sender can't know whether the process at an address has been replaced.
 */
export class IdHandoff {
  readonly #deps: IdHandoffDeps
  /**
   * The leaving members whose final tables this peer had received before it started leaving itself. It accepts their
   * IDs.
   */
  readonly #claimedMembers = new WeakSet<Member>()
  #request: IdRequest | undefined
  /** Set while `Joining` waits for an ID. */
  #idSearch: { readonly until: number; readonly asked: Set<Member> } | undefined
  #isLeaving = false
  #heir: Member | undefined
  /** The number of messages that the heir has yet to acknowledge, and when to stop waiting. */
  #unackedMessages = 0
  #ackDeadline = -Infinity

  constructor(deps: IdHandoffDeps) {
    this.#deps = deps
  }

  // ---- joining

  /** The last step of joining, which chooses the writer ID. Returns whether the peer must keep waiting. */
  acquireId(now: number): boolean {
    if (this.#isLeaving) return false
    const { ids } = this.#deps
    const { until, asked } = (this.#idSearch ??= { until: now + requestTimeoutMs, asked: new Set() })
    if (ids.needsId && now < until && (this.#continueRequest() || this.#askNextHolder(asked, now))) return true
    this.#idSearch = undefined
    ids.onJoined()
    this.#advertiseSpareCount(now)
    return false
  }

  /** Returns whether a request can still succeed. Restarts its repair if that was abandoned. */
  #continueRequest(): boolean {
    if (this.#request?.holder.isLive !== true) return false
    if (this.#request.id !== undefined && !this.#deps.repairReceiver.isBusy) this.#fetchTables(this.#request)
    return true
  }

  #askNextHolder(asked: Set<Member>, now: number): boolean {
    const { memberList, outbox, random } = this.#deps
    const holders = memberList
      .members()
      .filter((member) => member !== memberList.self && !asked.has(member) && getSpareCount(member, now) > 0)
    if (holders.length === 0) return false
    const holder = holders[random.below(holders.length)] as Member
    asked.add(holder)
    this.#request = { holder }
    outbox.stream('repair', holder.name, [startRepairMessage(outbox, Step.wantsId, 0).take()])
    return true
  }

  #onResponse(request: IdRequest, id: string | undefined, checksum: number, now: number): void {
    if (id === undefined) return this.#settleRequest(now)
    request.id = id
    if (checksum === this.#deps.checksums.deep) this.onTablesFetched(request, now)
    else this.#fetchTables(request)
  }

  #fetchTables(idRequest: IdRequest): void {
    this.#deps.repairReceiver.enqueue(idRequest.holder.name, { isDeep: true, isOffered: true, idRequest })
  }

  /** Called when this peer has all entries that a holder had when it sent the requested ID. */
  onTablesFetched(request: IdRequest, now: number): void {
    if (request !== this.#request || request.id === undefined) return
    this.#deps.ids.inherit(request.id)
    this.#settleRequest(now)
  }

  #settleRequest(now: number): void {
    this.#request = undefined
    this.#deps.requestSettled(now)
  }

  // ---- holding spares

  /** Records that this peer has a leaving member's final tables, and is about to send it `claimsIds`. */
  claim(leaver: Member, now: number): void {
    this.#claimedMembers.add(leaver)
    this.#deps.keepConnection(leaver.name, now)
  }

  /** Handles `ids`. Throws `Malformed`. */
  onIds(sender: Member, reader: Reader, now: number): void {
    const { ids, outbox } = this.#deps
    const checksum = reader.u32()
    const received = readIds(reader)
    const request = this.#request
    if (this.#claimedMembers.has(sender)) {
      ids.addSpares(received)
      outbox.stream('repair', sender.name, [startRepairMessage(outbox, Step.hasIds, 0).take()])
      if (this.#isLeaving) this.#sendToHeir(now)
      else this.#advertiseSpareCount(now)
    } else if (request?.holder === sender && request.id === undefined)
      this.#onResponse(request, received[0], checksum, now)
  }

  /** Handles `wantsId`. The sender is still joining, so it may not be a member yet. */
  onRequest(sender: string, now: number): void {
    this.#sendIds(sender, this.#isLeaving ? [] : this.#deps.ids.takeSpares(1))
    this.#advertiseSpareCount(now)
  }

  #advertiseSpareCount(now: number): void {
    // The leave message must remain the last entry in the log.
    if (this.#isLeaving) return
    const count = this.#deps.ids.spareCount
    this.#deps.advertiseSpares(count === 0 ? undefined : Uint8Array.of(count >> 8, count & 0xff), now)
  }

  #sendIds(to: string, ids: readonly string[]): void {
    const { outbox, checksums } = this.#deps
    const writer = startRepairMessage(outbox, Step.ids, 0)
    writer.u32(checksums.deep)
    writeIds(writer, ids)
    outbox.stream('repair', to, [writer.take()])
  }

  // ---- leaving

  /** Must be called before the first offer. IDs that find no heir stay with this peer, for its next start. */
  beginLeave(): void {
    this.#isLeaving = true
    this.#request = undefined
    this.#deps.ids.retire()
  }

  /**
   * Handles `claimsIds`. The heir is the first live member to claim the IDs. It already has their shares, so it can
   * pass them on even if it starts leaving before they arrive.
   */
  onClaim(sender: Member, now: number): void {
    if (this.#heir?.isLive === true || !sender.isLive) return
    this.#heir = sender
    this.#unackedMessages = 0
    this.#sendToHeir(now)
  }

  #sendToHeir(now: number): void {
    const { ids } = this.#deps
    if (this.#heir === undefined || ids.spareCount === 0) return
    this.#sendIds(this.#heir.name, ids.takeSpares(Infinity))
    this.#unackedMessages++
    this.#ackDeadline = now + ackTimeoutMs
  }

  /** Handles `hasIds`, the heir's acknowledgment of the IDs. */
  onAck(sender: Member): void {
    if (sender === this.#heir) this.#unackedMessages--
  }

  /** Called when the connection to a peer closes. */
  onDisconnected(peer: string): void {
    if (peer === this.#heir?.name) this.#unackedMessages = 0
  }

  /** Whether IDs are in flight to the heir. Stopping now could lose them, or let a successor start too early. */
  awaitsHeir(now: number): boolean {
    return this.#unackedMessages > 0 && now < this.#ackDeadline
  }
}

/** The number of spare IDs that a live member advertises. */
export function getSpareCount({ isLive, log }: Member, now: number): number {
  const entry = isLive ? log?.get(sparesKey, now) : undefined
  const [high = 0, low = 0] = entry === undefined ? [] : viewValue(entry)
  return (high << 8) | low
}
