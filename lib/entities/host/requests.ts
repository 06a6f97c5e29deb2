import { describe } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { checkInteger } from '../../common/options.js'
import { currentHandler, outsideHandler } from '../../work/server/handler.js'
import type { IncomingCall } from '../../work/server/incoming.js'
import type { Call } from '../../work/types.js'
import { checkKey } from '../options.js'
import { shardCount, shardOf } from '../placement.js'
import type { MemoryStore } from '../store/memory-store.js'
import { Turn } from '../turn.js'
import { Ask, type CallRequest, moved, refused, type Request } from '../wire.js'
import type { HostParts } from './parts.js'
import type { Outcome } from './replies.js'
import type { Shards } from './shards.js'

/** Answers the messages of `wire.ts`. */
export class Requests {
  readonly #host: HostParts
  readonly #shards: Shards
  /** Undefined with a queue. */
  readonly #memory: MemoryStore | undefined

  constructor(host: HostParts, shards: Shards, memory: MemoryStore | undefined) {
    this.#host = host
    this.#shards = shards
    this.#memory = memory
  }

  answer(request: Request, call: Call): unknown {
    switch (request[0]) {
      case Ask.call:
        return this.#call(request, call)
      case Ask.locate:
        // other callers share the claim, so it must outlast this one
        return outsideHandler(() => this.#shards.locate(checkShard(request[1]), request[2]))
      case Ask.listen: {
        const [, key, token] = request
        const shard = this.#shards.get(shardOf(checkKey(key)))
        return shard?.ownership.token === token ? shard.listen(key, call) : undefined
      }
      case Ask.isFree:
        // a host with a queue objects, also before it has reached that queue
        return this.#memory?.isFree(checkShard(request[1]), call.from, request[2]) ?? false
      case Ask.transfer: {
        const [, shard, token, at, total, states] = request
        const id = `${call.from} ${token}`
        return outsideHandler(() => this.#memory?.receive(checkShard(shard), id, at, total, states) ?? false)
      }
      default:
        throw new TelepathineError('ERR_VALUE', `unknown request of entities: ${describe(request[0])}`)
    }
  }

  #call(request: CallRequest, call: Call): Outcome | Promise<Outcome> {
    // by index, as a pattern for arrays would run an iterator for each call
    const { 1: token, 2: key, 3: method, 4: chain } = request
    const shard = this.#shards.get(shardOf(key))
    if (shard?.ownership.token !== token) return moved
    const { methods, name } = this.#host.definition
    const act = methods.get(method)
    if (act === undefined) {
      return refused('ERR_NO_WORKER', `${name} has no method ${describe(method)} on its host: deploy it there first`)
    }
    const handler = currentHandler() as IncomingCall
    const turn = new Turn(chain, handler.dueAt, call)
    const outcome = shard.call(key, { turn, act, args: request.slice(5), bytes: handler.inputBytes })
    if (outcome instanceof Promise) (handler.nestedCalls ??= new Set()).add(turn)
    return outcome
  }
}

function checkShard(shard: unknown): number {
  return checkInteger('shard', shard, 0, shardCount - 1)
}
