import { TelepathineError } from '../../common/errors.js'
import type { Dispatcher } from '../../work/index.js'
import { CallError } from '../../work/errors.js'
import type { EncodedValue } from '../../work/wire/payload.js'
import type { Job } from './job.js'
import { decodeReply, pushFailures, pushServiceName, serviceName, type PushFailure } from '../wire.js'

/** One attempt to have an agent run a request. */
export interface Attempt {
  readonly work: Dispatcher
  readonly request: EncodedValue
  readonly to: { readonly target: string; readonly timeout: number }
}

/** Sends a request, and passes the replies to its job. @throws CallError by rejection */
export async function sendRequest({ work, request, to }: Attempt, job: Job): Promise<void> {
  for await (const chunk of work.stream(serviceName, request, to)) {
    const reply = decodeReply(chunk)
    if (reply === undefined) throw new TelepathineError('ERR_VALUE', `${to.target} sent an invalid reply`)
    if ('result' in reply) return job.addResult(to.target, reply.result)
    job.addIntermediate(to.target, reply.key, reply.value)
  }
  throw new TelepathineError('ERR_VALUE', `${to.target} sent no result`)
}

/** Sends a push, and resolves when its action has ended. @throws CallError by rejection */
export async function sendTrackedPush({ work, request, to }: Attempt, onAccepted: () => void): Promise<void> {
  // A push outlives the action that makes it.
  for await (const reply of work.stream(pushServiceName, request.bytes, { ...to, detached: true })) {
    if (reply === 'done') return
    if (reply === 'accepted') {
      onAccepted()
      continue
    }
    if (typeof reply !== 'string' || !Object.hasOwn(pushFailures, reply)) break
    const code = reply as PushFailure
    const details = { peer: to.target, maybeExecuted: code === 'ERR_PEER_LOST' }
    throw new CallError(code, `${to.target} ${pushFailures[code]}`, details)
  }
  throw new CallError('ERR_VALUE', `${to.target} sent an invalid reply`, { maybeExecuted: true })
}

/** Sends a push to an agent of 1.1.0 or earlier, which confirms only its arrival. @throws CallError by rejection */
export async function sendLegacyPush({ work, request, to }: Attempt, onAccepted: () => void): Promise<void> {
  await work.push(serviceName, request, to)
  onAccepted()
}

/** Whether an agent did not begin a request, and another one may. */
export function isNotStarted({ code, maybeExecuted }: CallError): boolean {
  return (
    code === 'ERR_BUSY' ||
    code === 'ERR_DRAINING' ||
    code === 'ERR_NO_WORKER' ||
    (code === 'ERR_PEER_LOST' && !maybeExecuted)
  )
}
