/**
 * A Nanite-style API, in which agents host actors and mappers route requests to them.
 *
 * @packageDocumentation
 */
export { Actor, isActor, isActorClass, type ActionName, type Exposed } from './agent/actor.js'
export { Agent } from './agent/agent.js'
export type { BroadcastOptions, FileDelivery, FileReader } from './files.js'
export type { ActorCallback, Callback, IntermediateHandler, Job, MissingAgent } from './mapper/job.js'
export { keyed, type Keyed } from './keyed.js'
export { LostPushError } from './errors.js'
export { Mapper, type MapperCallbacks, type MapperOptions } from './mapper/mapper.js'
export type {
  AgentOptions,
  Authorize,
  Candidate,
  Deliverable,
  ExceptionHandler,
  How,
  PushOptions,
  RequestOptions,
  Selector,
  SelectorName,
  StopOptions,
  TagsWanted,
} from './types.js'
