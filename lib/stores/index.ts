/**
 * Adapters that put Keyv, express-session and express-rate-limit on a store of a queue. None loads its package.
 *
 * @packageDocumentation
 */
export { type KeyvStore, keyvStore } from './keyv.js'
export { type RateLimitCount, type RateLimitStore, rateLimitStore } from './rate-limit.js'
export { sessionStore, type SessionStoreOptions } from './session.js'
