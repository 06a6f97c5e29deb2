/**
 * Adapters for Keyv, express-session and express-rate-limit, backed by a queue's key-value store. They don't import
 * those packages.
 *
 * @packageDocumentation
 */
export { type KeyvStore, keyvStore } from './keyv.js'
export { type RateLimitCount, type RateLimitStore, rateLimitStore } from './rate-limit.js'
export { sessionStore, type SessionStoreOptions } from './session.js'
