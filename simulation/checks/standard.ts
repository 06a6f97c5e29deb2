import type { CheckContext, Check } from './checker.js'
import { CallbacksCheck } from './callbacks.js'
import { EventsCheck } from './events.js'
import { KeyHistoryCheck } from './history.js'
import { TrafficLimitsCheck } from './limits.js'
import { LivenessCheck } from './liveness.js'
import { VersionsCheck } from './versions.js'

/** The checks that apply to every run, regardless of its faults. */
export const standardChecks: readonly ((context: CheckContext) => Check)[] = [
  (context) => new VersionsCheck(context),
  (context) => new KeyHistoryCheck(context),
  (context) => new CallbacksCheck(context),
  (context) => new EventsCheck(context),
  (context) => new LivenessCheck(context),
  (context) => new TrafficLimitsCheck(context),
]
