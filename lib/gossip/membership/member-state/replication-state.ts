import type { OmissionCause } from '../../state/omissions.js'

/** The property of `Member` that only this file writes. */
interface HasReplicationState {
  replication: Readonly<ReplicationState>
}

/** The progress of replication to and from a member. See `Member` for why the methods are static. */
export class ReplicationState {
  static readonly initial: Readonly<ReplicationState> = Object.freeze(new ReplicationState())

  /** The version of the local log that the member has acknowledged in a receipt. */
  ackedVersion = 0
  /**
   * Broadcasts of the local log up to this version might not have been sent over the member's connection, because the
   * connection opened later or the member was lagging.
   */
  bypassedVersion = 0
  /** The value of `TableStore.changes` when the member's tables last had the same values as the local ones. */
  ackedTableChanges: number | undefined = undefined
  /** Whether the member has confirmed that it has this peer's tables, while this peer is leaving. */
  hasAckedHandoff = false

  /** More of the member's log is expected until this time, so no repair is needed yet. */
  incomingUntil = -Infinity
  /**
   * More broadcasts from the member are expected until this time, because its broadcasts are arriving in order and
   * indicate that more will follow.
   */
  broadcastsUntil = -Infinity
  /**
   * Set when batches of the member's log arrive out of order. A batch that ends below this version is a late one, and
   * doesn't imply that more will follow.
   */
  outOfOrderVersion = 0
  /** Whether this peer is pulling the member's log; see `bulk/pulls.ts`. */
  isBeingPulled = false
  /**
   * When this peer last reported that it didn't store entries of the member's log because of a size limit, for each
   * kind of limit.
   */
  omissionReportedAt: Readonly<Partial<Record<OmissionCause, number>>> | undefined = undefined

  static #getWritableState(member: HasReplicationState): ReplicationState {
    const { replication } = member
    return replication === ReplicationState.initial ? (member.replication = new ReplicationState()) : replication
  }

  // ---- what the member has received from this peer

  /**
   * Records a receipt for the local log. Receipts are cumulative and can arrive out of order, so a lower version is
   * ignored.
   */
  static ack(member: HasReplicationState, version: number): void {
    if (version > member.replication.ackedVersion) ReplicationState.#getWritableState(member).ackedVersion = version
  }

  static markBypassed(member: HasReplicationState, version: number): void {
    ReplicationState.#getWritableState(member).bypassedVersion = version
  }

  /** Resets `ackedVersion` and `bypassedVersion`, because a new incarnation has renumbered the local log. */
  static resetLocalVersions(member: HasReplicationState): void {
    if (member.replication === ReplicationState.initial) return
    const replication = ReplicationState.#getWritableState(member)
    replication.ackedVersion = replication.bypassedVersion = 0
  }

  static ackTables(member: HasReplicationState, changes: number): void {
    ReplicationState.#getWritableState(member).ackedTableChanges = changes
  }

  static ackHandoff(member: HasReplicationState): void {
    ReplicationState.#getWritableState(member).hasAckedHandoff = true
  }

  // ---- what this peer is receiving of the member's log

  static expectEntries(member: HasReplicationState, until: number): void {
    ReplicationState.#getWritableState(member).incomingUntil = until
  }

  static stopExpectingEntries(member: HasReplicationState): void {
    if (member.replication !== ReplicationState.initial)
      ReplicationState.#getWritableState(member).incomingUntil = -Infinity
  }

  static expectBroadcasts(member: HasReplicationState, until: number): void {
    ReplicationState.#getWritableState(member).broadcastsUntil = until
  }

  static stopExpectingBroadcasts(member: HasReplicationState): void {
    ReplicationState.#getWritableState(member).broadcastsUntil = -Infinity
  }

  static markOutOfOrder(member: HasReplicationState, version: number): void {
    ReplicationState.#getWritableState(member).outOfOrderVersion = version
  }

  static setBeingPulled(member: HasReplicationState, isBeingPulled: boolean): void {
    ReplicationState.#getWritableState(member).isBeingPulled = isBeingPulled
  }

  static markOmissionReported(member: HasReplicationState, cause: OmissionCause, now: number): void {
    const replication = ReplicationState.#getWritableState(member)
    replication.omissionReportedAt = { ...replication.omissionReportedAt, [cause]: now }
  }
}
