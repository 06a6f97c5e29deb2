import { OptionReader } from '../common/options.js'
import { PhiAccrualDetector as Detector, type PhiAccrualOptions } from '../gossip/membership/phi.js'

const detectorOptions = new OptionReader<PhiAccrualOptions>(
  ['firstIntervalMs', 'minDeviationMs', 'acceptablePauseMs', 'maxIntervalMs', 'windowSize'],
  { warnsIn: 'new PhiAccrualDetector()' },
)

/**
 * Measures how unlikely a peer's silence is. It reads no clock: each call takes the time, in milliseconds of any
 * monotonic clock.
 *
 * ```ts
 * const detector = new PhiAccrualDetector({ firstIntervalMs: 500 })
 * detector.heartbeat(now)
 * if (detector.phi(later) > 8) suspect()
 * ```
 */
export class PhiAccrualDetector extends Detector {
  constructor(options: PhiAccrualOptions = {}) {
    // the protocol's own class cannot print a warning
    super(detectorOptions.read(options))
  }
}
