/** Admin operations on an entity type's stored state. They run on the hosts, so the caller doesn't need a queue. */
import { CallError } from '../../work/errors.js'
import { timeoutMsDefault } from '../../work/options.js'
import type { CallLimits } from '../options.js'
import { compareKeys, noQueue } from '../placement.js'
import type { EntityKeys } from '../types.js'
import { Answer, Ask, type OwnMethod, type Reply, type Request } from '../wire.js'
import { errorOf, isUnreached } from './calls.js'
import type { ClientDeps } from './listener.js'

/** Resolves to a page of keys. Its `next` is its last key in base64url, which any URL or shell can carry. */
export async function listKeys(deps: ClientDeps, after: string, limit: number): Promise<EntityKeys> {
  const { clock, calls, routes, placement } = deps
  const traveller = { serial: calls.nextSerial(), dueAt: clock.now() + timeoutMsDefault, signal: undefined, delayMs: 0 }
  for (let isFirst = true; ; isFirst = false) {
    calls.checkRunning()
    if (!isFirst || !placement.hasHost) await routes.find(0, { ...traveller, delayMs: isFirst ? 0 : 50 })
    const isInMemory = placement.store === noQueue
    const request: Request = [Ask.keys, after, limit + 1, isInMemory]
    const found = await (isInMemory ? fromAllHosts : fromOneHost)(deps, request)
    if (found === undefined) continue
    const keys = found.slice(0, limit)
    return { keys, next: found.length > limit ? Buffer.from(keys.at(-1) as string).toString('base64url') : undefined }
  }
}

/** Resolves to undefined if no host was reached. */
async function fromOneHost(deps: ClientDeps, request: Request): Promise<string[] | undefined> {
  const { placement } = deps
  let failure: unknown
  for (const { peer } of placement.servers.filter((each) => placement.isHost(each.peer))) {
    const keys = await ask(deps, peer, request).catch((error: unknown) => void (failure = error))
    if (keys !== undefined) return keys
  }
  if (failure !== undefined) throw failure as Error
  return undefined
}

/**
 * Asks all hosts twice. One round can miss a moving shard, if its new host answers before the move and its old host
 * after it.
 */
async function fromAllHosts(deps: ClientDeps, request: Request): Promise<string[] | undefined> {
  const askAll = () => Promise.all(deps.placement.servers.map(({ peer }) => ask(deps, peer, request)))
  const [first, second] = [await askAll(), await askAll()]
  if (second.length === 0 || second.includes(undefined)) return undefined
  return [...new Set([...first, ...second].flatMap((keys) => keys ?? []))].sort(compareKeys)
}

async function ask({ caller, calls }: ClientDeps, target: string, request: Request): Promise<string[] | undefined> {
  let reply: Reply
  try {
    reply = await caller.request<Reply>(calls.service, request, { target })
  } catch (error) {
    if (isUnreached(error) || (error instanceof CallError && error.code === 'ERR_PEER_LOST')) return undefined
    // Releases that don't support this request have no dedicated error code, but their message can no longer change.
    throw error instanceof CallError && error.message.includes('unknown request of entities:') ? tooOld(target) : error
  }
  if (reply[0] === Answer.result) return reply[1] as string[]
  if (reply[0] === Answer.moved) return undefined
  throw errorOf(reply, target)
}

/** Reads or deletes a state through its owner. */
export async function callOwner(
  { calls }: ClientDeps,
  key: string,
  method: (typeof OwnMethod)[keyof typeof OwnMethod],
  limits: CallLimits,
): Promise<unknown> {
  try {
    return await calls.call(key, method, [], limits)
  } catch (error) {
    throw error instanceof CallError && error.code === 'ERR_NO_WORKER' ? tooOld(error.peer) : error
  }
}

function tooOld(peer: string | undefined): CallError {
  const message = `${peer} runs release 1.2.0, whose hosts cannot list, read or delete states: upgrade it`
  return new CallError('ERR_NO_WORKER', message, { peer })
}
