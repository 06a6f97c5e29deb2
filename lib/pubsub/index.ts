/**
 * Redis-style publish/subscribe channels, built on a peer's events.
 *
 * @packageDocumentation
 */
export { type PubSub, pubsub } from './pubsub.js'
