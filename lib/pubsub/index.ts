/**
 * Pub/sub with channels as in Redis, on the events of a peer.
 *
 * @packageDocumentation
 */
export { type PubSub, pubsub } from './pubsub.js'
