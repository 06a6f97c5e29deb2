import { StallDetector } from '../common/time/stall-detector.js'
import type { Notice } from '../gossip/effects.js'
import type { PeerPort } from '../peer/port.js'

/**
 * The notices that can follow a lost event. `missed` needs the sender's log, which a restart or a crash takes away. A
 * dead peer may go on publishing behind a partition, and never return.
 */
const gapNoticeKinds = new Set<Notice['kind']>([
  'missed',
  'incomplete',
  'joined',
  'peer:new',
  'peer:start',
  'peer:stop',
  'peer:forgotten',
])

/** Calls `gap` when the peer may have missed events, at most once in a turn of the event loop. */
export function watchGaps(port: PeerPort, onGap: () => void): void {
  // `observe` first reports the peers that are known already, and those are no gap.
  let isMuted = true
  const signal = (): void => {
    if (isMuted) return
    isMuted = true
    port.clock.soon(() => {
      isMuted = false
      onGap()
    })
  }
  // During a stall, a sender can come, go and be forgotten.
  const stalls = new StallDetector(port.coalescer, signal)
  port.observe({
    started: () => stalls.start(),
    stopping: () => stalls.stop(),
    notices: (batch) => batch.some(({ kind }) => gapNoticeKinds.has(kind)) && signal(),
  })
  isMuted = false
}
