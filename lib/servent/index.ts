/**
 * A partition.io-style API. Connect a servent (a node) to any other, and run jobs on all nodes concurrently.
 *
 * @packageDocumentation
 */
export { Job, type JobEvents } from './job.js'
export { MethodError, type MethodTable } from './methods.js'
export { type InvokeCallback, type Method, Peer, type Reply } from './peer.js'
export { Servent } from './servent.js'
export type { ServentAddress, ServentEvents, ServentOptions, UndeliveredError } from './types.js'
export { Worker, type WorkerCallback, type WorkerFunction } from './worker.js'
