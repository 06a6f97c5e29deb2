/**
 * Nanite: agents that offer actors, and mappers that find the right one.
 *
 * @packageDocumentation
 */
export { Actor, isActor, isActorClass, type ActionName, type Exposed } from './agent/actor.js'
export { Agent } from './agent/agent.js'
export type { BroadcastOptions, FileDelivery, FileReader } from './files.js'
export type { Job } from './mapper/job.js'
export { keyed, type Keyed } from './keyed.js'
export { LostPushError } from './losses.js'
export { Mapper } from './mapper/mapper.js'
export type { SelectorName } from './mapper/selectors.js'
export type {
  ActorCallback,
  AgentOptions,
  Authorize,
  Callback,
  Candidate,
  Deliverable,
  ExceptionHandler,
  How,
  IntermediateHandler,
  MapperCallbacks,
  MapperOptions,
  MissingAgent,
  PushOptions,
  RequestOptions,
  Selector,
  StopOptions,
  TagsWanted,
} from './types.js'
