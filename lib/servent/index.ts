/**
 * Work for all nodes at once, as in partition.io: a servent connects to any other, and has jobs done by every one.
 *
 * @packageDocumentation
 */
export { Job, type JobEvents } from './job.js'
export { MethodError, type MethodTable } from './methods.js'
export { type InvokeCallback, type Method, Peer, type Reply } from './peer.js'
export { Servent } from './servent.js'
export type { ServentAddress, ServentEvents, ServentOptions, UndeliveredError } from './types.js'
export { Worker, type WorkerCallback, type WorkerFunction } from './worker.js'
