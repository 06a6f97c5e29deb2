import { requireCapability } from '../../queue/capabilities.js'
import type { Engine } from '../../queue/engine.js'
import { rethrowAsMaybeExecuted } from '../../queue/failures.js'
import { checkName, parseJobLimits } from '../options.js'
import type { JobLimits } from '../types.js'

/** Changes a job name's rate and concurrency limits. If any of them is invalid or unsupported, none is changed. */
export async function setJobLimits(engine: Engine, name: string, limits: number | JobLimits): Promise<void> {
  checkName('name', name, 'ERR_KEY')
  const { perSecond, ...concurrencyLimits } = parseJobLimits(limits)
  const [option] = Object.keys(concurrencyLimits)
  const groups = option === undefined ? undefined : requireCapability(engine, 'groups', `the ${option} limit`)
  const control = requireCapability(engine, 'control', 'limit')
  await groups?.setLimits(name, concurrencyLimits)
  if (perSecond === undefined) return
  const stored = control.setRule(name, { perSecond })
  await (groups === undefined ? stored : stored.catch(rethrowAsMaybeExecuted))
}
