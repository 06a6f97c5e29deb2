import { notifyDisconnected } from './components.js'
import { ConnectionState } from './membership/member-state/connection-state.js'
import { LivenessState } from './membership/member-state/liveness-state.js'
import type { RunState } from './run-state.js'

/** Handles the connection events that the host reports. They are ignored unless the peer is running. */
export class Connections {
  readonly #runState: RunState

  constructor(run: RunState) {
    this.#runState = run
  }

  /** Called when a connection to a peer has opened. */
  linkUp(peer: string, now: number): void {
    if (this.#runState.running === undefined) return
    const { links, pulls, transfers, tables, broadcast, seeds } = this.#runState.running
    if (links.isConnected(peer)) {
      pulls.onConnectionLost(peer)
      transfers.onConnectionLost(peer)
      tables.onReconnected(peer)
    }
    links.onConnectionOpened(peer)
    broadcast.onConnected(peer)
    seeds.onConnected(peer)
    this.backlog(peer, 0, now)
  }

  /** Called when a connection has closed or couldn't be opened. */
  linkDown(peer: string, how: 'closed' | 'refused' | 'unreachable', now: number): void {
    const { running, leaveProtocol } = this.#runState
    if (running === undefined) return
    this.#runState.now = now
    const { memberList, liveness, seeds, joining } = running
    leaveProtocol?.scheduleCheck(now)
    if (how === 'closed') leaveProtocol?.onConnectionClosed(peer, now)
    else leaveProtocol?.onDialFailed(peer)
    if (how !== 'closed') joining.onDialFailed(peer, now)
    notifyDisconnected(running, peer)
    if (how !== 'closed') seeds.onDialFailed(peer, now)
    const member = memberList.getByName(peer)
    if (member === undefined) return
    if (how === 'refused' && member.state === 'dead' && leaveProtocol !== undefined)
      LivenessState.markConnectionRefused(member)
    liveness.onConnectionDown(member, how, now)
  }

  /** Called when data sent over a connection has had no response for `ms`. */
  unanswered(peer: string, ms: number, now: number): void {
    this.#runState.now = now
    this.#runState.running?.links.onUnansweredData(peer, ms, now)
  }

  /** Reports the bytes queued for a peer. Called after each send on its connection, and when the connection drains. */
  backlog(peer: string, bytes: number, now: number): void {
    if (this.#runState.running === undefined) return
    this.#runState.now = now
    const { memberList, transfers, tables, broadcast } = this.#runState.running
    const member = memberList.getByName(peer)
    const hasShrunk = member !== undefined && ConnectionState.reportBacklog(member, bytes)
    if (hasShrunk) broadcast.unblock()
    transfers.pump(peer, bytes, now)
    tables.onBacklogChanged(peer, bytes, now)
  }
}
