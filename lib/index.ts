/**
 * Connects Node.js processes into a cluster, with no separate server to run.
 *
 * @packageDocumentation
 */
import { registerHTTP } from './peer/serving/http.js'
import type { RejectionCode } from './common/pure/rejection-code.js'
import type {
  FailedJob,
  Heard,
  JoinedOptions,
  Known,
  PeerInfo,
  Rejection,
  SayOptions,
  SignalOptions,
  StopOptions,
} from './peer/types.js'
import type { HearHandler, KnowHandler, TelepathineEvents } from './telepathine.js'

export { Telepathine, Telepathine as default } from './telepathine.js'
export { errorCodes, TelepathineError, type ErrorCode } from './common/errors.js'
export type { PhiAccrualOptions } from './gossip/membership/phi.js'
export { PhiAccrualDetector } from './peer/detector.js'
export type { StopReason } from './gossip/effects.js'
export type { Random } from './common/pure/random.js'
export type { SeedFunction } from './host/seed-addresses.js'
export type { Clock } from './common/time/clock.js'
export type { CertificateOptions, Certificates } from './net/auth/certificates.js'
export type { Keyring, NetworkKey } from './net/auth/keyring.js'
export type {
  BoundAddress,
  LinkDown,
  OpenOptions,
  PortServer,
  Security,
  Traffic,
  Transport,
  TransportHandlers,
} from './net/transport.js'
export type { HTTPOptions, PhiOptions, TelepathineOptions } from './peer/options.js'
export type {
  HeardOf,
  IfDeclared,
  IfSchema,
  KnownOf,
  Matching,
  NameArgument,
  NameIn,
  Off,
  Overlaps,
  PartOf,
  PatternArgument,
  Schema,
  Unchecked,
  ValueArguments,
  ValueIn,
  ValueMatching,
} from './peer/schema.js'
export type { PeerListener, ListenerName, ListenerValues, UncheckedListener } from './telepathine.js'
export type { Logger } from './peer/health/problems.js'
export type { Counter, CounterEvents } from './maps/counter.js'
export type { Presence, PresenceEntry, PresenceEvents } from './maps/presence.js'
export type { SharedChange, SharedMap, SharedMapEvents, SharedMapOptions } from './maps/map.js'
export type { Stream, StreamOptions } from './peer/events/stream.js'
export type { SharedServer } from './peer/serving/user-server.js'
export type {
  FailedJob,
  Heard,
  HearHandler,
  JoinedOptions,
  Known,
  KnowHandler,
  PeerInfo,
  Rejection,
  RejectionCode,
  SayOptions,
  SignalOptions,
  StopOptions,
  TelepathineEvents,
}

registerHTTP(async () => {
  const { HTTPServer } = await import('./http/server.js')
  return (port, settings) => new HTTPServer(port, settings)
})
