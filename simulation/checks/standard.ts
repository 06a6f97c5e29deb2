import type { CheckContext, Check } from './checker.js'
import { Callbacks } from './callbacks.js'
import { Events } from './events.js'
import { History } from './history.js'
import { Limits } from './limits.js'
import { Liveness } from './liveness.js'
import { Versions } from './versions.js'

/** Checks for every run, regardless of its faults. */
export const standardChecks: readonly ((context: CheckContext) => Check)[] = [
  (context) => new Versions(context),
  (context) => new History(context),
  (context) => new Callbacks(context),
  (context) => new Events(context),
  (context) => new Liveness(context),
  (context) => new Limits(context),
]
