import { chaos, maps, signed } from './chaos.js'
import { churn } from './churn.js'
import { converge } from './converge.js'
import { crash } from './crash.js'
import { dispatch } from './dispatch.js'
import { gray } from './gray.js'
import { idle } from './idle.js'
import { join } from './join.js'
import { overload } from './overload.js'
import { partition } from './partition.js'
import type { Scenario } from './scenario.js'

/** All scenarios, in the order that the help text lists them. */
export const scenarios: readonly Scenario[] = [
  converge,
  idle,
  crash,
  join,
  churn,
  partition,
  overload,
  gray,
  chaos,
  signed,
  maps,
  dispatch,
]
