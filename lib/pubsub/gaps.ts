import { StallDetector } from '../common/time/stall-detector.js'
import type { Notice } from '../gossip/effects.js'
import type { PeerPort } from '../peer/port.js'

/**
 * The internal gossip events (notices) after which this peer might have missed a published message. The `missed` notice
 * alone isn't enough, because it relies on the sender's log, which is lost in a restart or crash. Also, a peer that is
 * declared dead can keep publishing behind a partition and never return.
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

/** Calls `onGap` when the peer might have missed events, at most once per event loop iteration. */
export function watchGaps(port: PeerPort, onGap: () => void): void {
  // Start muted, because `observe` first replays the peers that are already known, which doesn't indicate a gap.
  let isMuted = true
  const signal = (): void => {
    if (isMuted) return
    isMuted = true
    port.clock.soon(() => {
      isMuted = false
      onGap()
    })
  }
  // Treat a stall as a gap too, because a sender can join, publish, leave and be forgotten while this process is
  // paused.
  const stalls = new StallDetector(port.coalescer, signal)
  port.observe({
    started: () => stalls.start(),
    stopping: () => stalls.stop(),
    notices: (batch) => batch.some(({ kind }) => gapNoticeKinds.has(kind)) && signal(),
  })
  isMuted = false
}
