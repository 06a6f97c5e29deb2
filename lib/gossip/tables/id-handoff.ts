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

/**
 * The key that a peer sets in its log while it holds unused (spare) counter writer IDs. Its value is the number of
 * those IDs, in two bytes.
 */
export const spareIdsKey = '\0vspares'

/** The number in a `claimsIds` or `wantsId` message. 2.0.0 gives no IDs to a peer that sends 0. */
export const followsResets = 1

/** How long a joining peer waits to be given a counter writer ID. It still accepts one that arrives later. */
const requestTimeoutMs = 2_000
/** How long a leaving peer waits for the peer that takes over its writer IDs to acknowledge them. */
const ackTimeoutMs = 1_000

/** The dependencies of {@link IdHandoff}. */
export interface IdHandoffDeps {
  readonly ids: WriterIds
  readonly checksums: Checksums
  readonly memberList: MemberList
  readonly outbox: Outbox
  readonly random: Random
  readonly repairReceiver: Pick<TableRepairReceiver, 'enqueue' | 'isBusy'>
  /** Sets `spareIdsKey` in the local log, or deletes it if the value is undefined. */
  advertiseSpares(value: Uint8Array | undefined, now: number): void
  /** Postpones dropping the connection to a member that has left. */
  keepConnection(leaver: string, now: number): void
  /** Called when a request for a writer ID has finished, whether or not it produced an ID. */
  onRequestFinished(now: number): void
}

/**
 * Implements the `counterHandoff` option: passes counter writer IDs from leaving peers to joining ones. In between, a
 * peer that keeps running (the heir) holds them as spares.
 *
 * ```text
 * leaving peer            heir                      joining peer
 *   offer   ──────────▶
 *           ◀──────────   claimsIds
 *   ids     ──────────▶
 *           ◀──────────   hasIds
 *                                    ◀──────────    wantsId
 *                         ids        ──────────▶    then a deep repair, unless the checksums match
 * ```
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
   * The leaving members whose writer IDs this peer accepts. A member is added if its final tables arrive before this
   * peer has started to leave.
   */
  readonly #claimedMembers = new WeakSet<Member>()
  #request: IdRequest | undefined
  /** Set while this peer is joining and waiting for a writer ID: the deadline, and the members that it has asked. */
  #idSearch: { readonly until: number; readonly asked: Set<Member> } | undefined
  #isLeaving = false
  #idRecipient: Member | undefined
  /**
   * The number of `ids` messages that the peer taking over the IDs has yet to acknowledge, and when to stop waiting.
   */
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
    if (ids.needsId && now < until && (this.#continueRequest() || this.#requestFromNextPeer(asked, now))) return true
    this.#idSearch = undefined
    ids.onJoined()
    this.#advertiseSpareCount(now)
    return false
  }

  /**
   * Returns whether the pending request for a writer ID can still succeed. If the ID has arrived but fetching its
   * sender's tables was interrupted, fetches them again.
   */
  #continueRequest(): boolean {
    if (this.#request?.holder.isLive !== true) return false
    if (this.#request.id !== undefined && !this.#deps.repairReceiver.isBusy) this.#fetchTables(this.#request)
    return true
  }

  #requestFromNextPeer(asked: Set<Member>, now: number): boolean {
    const { memberList, outbox, random } = this.#deps
    const holders = memberList
      .members()
      .filter((member) => member !== memberList.self && !asked.has(member) && getSpareCount(member, now) > 0)
    if (holders.length === 0) return false
    const holder = holders[random.below(holders.length)] as Member
    asked.add(holder)
    this.#request = { holder }
    outbox.stream('repair', holder.name, [startRepairMessage(outbox, Step.wantsId, followsResets).take()])
    return true
  }

  #onResponse(request: IdRequest, id: string | undefined, checksum: number, now: number): void {
    if (id === undefined) return this.#finishRequest(now)
    request.id = id
    if (checksum === this.#deps.checksums.withDeletions) this.onTablesFetched(request, now)
    else this.#fetchTables(request)
  }

  #fetchTables(idRequest: IdRequest): void {
    this.#deps.repairReceiver.enqueue(idRequest.holder.name, { isDeep: true, isOffered: true, idRequest })
  }

  /**
   * Accepts the requested writer ID. Called once this peer has all table entries that the sender of the ID had when it
   * sent it.
   */
  onTablesFetched(request: IdRequest, now: number): void {
    if (request !== this.#request || request.id === undefined) return
    this.#deps.ids.acceptId(request.id)
    this.#finishRequest(now)
  }

  #finishRequest(now: number): void {
    this.#request = undefined
    this.#deps.onRequestFinished(now)
  }

  // ---- holding spares

  /**
   * Records that this peer has a leaving member's final tables, and is about to ask for its writer IDs with a
   * `claimsIds` message.
   */
  claim(leaver: Member, now: number): void {
    this.#claimedMembers.add(leaver)
    this.#deps.keepConnection(leaver.name, now)
  }

  /** Handles an `ids` message, which passes writer IDs to this peer. Throws `Malformed`. */
  onIds(sender: Member, reader: Reader, now: number): void {
    const { ids, outbox } = this.#deps
    const checksum = reader.u32()
    const received = readIds(reader)
    const request = this.#request
    if (this.#claimedMembers.has(sender)) {
      ids.addSpares(received)
      outbox.stream('repair', sender.name, [startRepairMessage(outbox, Step.hasIds, 0).take()])
      if (this.#isLeaving) this.#sendToRecipient(now)
      else this.#advertiseSpareCount(now)
    } else if (request?.holder === sender && request.id === undefined)
      this.#onResponse(request, received[0], checksum, now)
  }

  /**
   * Handles a `wantsId` message by sending one spare writer ID, if there is one and this peer isn't leaving. The
   * requester is still joining, so it might not be a member yet.
   */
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
    writer.u32(checksums.withDeletions)
    writeIds(writer, ids)
    outbox.stream('repair', to, [writer.take()])
  }

  // ---- leaving

  /**
   * Must be called before this peer hands off its tables to other members. Writer IDs that no member takes over stay
   * with this peer, for its next start.
   */
  beginLeave(): void {
    this.#isLeaving = true
    this.#request = undefined
    this.#deps.ids.retireCurrentId()
  }

  /**
   * Handles a `claimsIds` message. The first live member to claim the writer IDs gets them. That member already has
   * their counter shares, so it can pass the IDs on even if it starts leaving before the IDs arrive.
   */
  onClaim(sender: Member, now: number): void {
    if (this.#idRecipient?.isLive === true || !sender.isLive) return
    this.#idRecipient = sender
    this.#unackedMessages = 0
    this.#sendToRecipient(now)
  }

  #sendToRecipient(now: number): void {
    const { ids } = this.#deps
    if (this.#idRecipient === undefined || ids.spareCount === 0) return
    this.#sendIds(this.#idRecipient.name, ids.takeSpares(Infinity))
    this.#unackedMessages++
    this.#ackDeadline = now + ackTimeoutMs
  }

  /** Handles a `hasIds` message, which acknowledges the writer IDs that this peer sent. */
  onAck(sender: Member): void {
    if (sender === this.#idRecipient) this.#unackedMessages--
  }

  /** Called when the connection to a peer closes. */
  onDisconnected(peer: string): void {
    if (peer === this.#idRecipient?.name) this.#unackedMessages = 0
  }

  /**
   * Whether writer IDs are in flight to the member that is taking them over. Stopping now could lose them, or let a
   * replacement process start before they are available.
   */
  isAwaitingAck(now: number): boolean {
    return this.#unackedMessages > 0 && now < this.#ackDeadline
  }
}

/** Returns the number of unused writer IDs that a live member advertises. */
export function getSpareCount({ isLive, log }: Member, now: number): number {
  const entry = isLive ? log?.get(spareIdsKey, now) : undefined
  const [high = 0, low = 0] = entry === undefined ? [] : viewValue(entry)
  return (high << 8) | low
}
