/**
 * Typed `node:diagnostics_channel` channels for monitoring and tracing.
 *
 * @packageDocumentation
 */
import { channel, type Channel, tracingChannel, type TracingChannel } from 'node:diagnostics_channel'
import { checkChoice, checkFunction } from './common/options.js'

/**
 * Maps the name of each `node:diagnostics_channel` channel used by this library to its message type. When a
 * channel has no subscribers, the only overhead is a flag check.
 *
 * Subscribers run synchronously, so they must return quickly and must not call the peer's methods. Treat names and
 * reasons as untrusted input, because some come from other peers.
 */
export interface DiagnosticMessages {
  /** Published when a peer is discovered, or rejoins with a new incarnation. */
  'telepathine:peer:new': PeerMessage
  /** Published when a peer is marked alive. */
  'telepathine:peer:start': PeerMessage
  /** Published when a peer leaves or is declared dead. */
  'telepathine:peer:stop': StopMessage
  /** Published when an observer suspects a peer because it has stopped responding. */
  'telepathine:peer:suspect': SuspicionMessage
  /** Published when a suspected peer responds. */
  'telepathine:peer:trust': PeerMessage
  /** Published when a dead peer's data is removed. */
  'telepathine:peer:forgotten': PeerMessage
  /** Published when a gossip message is sent. Anti-entropy uses `digest` and `delta` to recover lost updates. */
  'telepathine:message:sent': GossipMessage
  /** Published when a gossip message arrives. The message hasn't been parsed yet, so it might be malformed. */
  'telepathine:message:received': GossipMessage
  /** Published for every rejected message or connection, unlike the `peer:rejected` event, which is sampled. */
  'telepathine:rejected': RejectedMessage
  /** Published when an incoming or outgoing connection to a peer is ready. */
  'telepathine:link:up': LinkMessage
  /**
   * Published when a connection fails to open, or closes and isn't reopened. It isn't published when this peer drops a
   * dead peer's connection or leaves the cluster.
   */
  'telepathine:link:down': LinkDownMessage
  /** Published when a backlog makes `set` or `say` return `false` (`held`), and when it has been sent (`drained`). */
  'telepathine:backpressure': BackpressureMessage
  /** Published when a peer has read its snapshot at startup. */
  'telepathine:snapshot:loaded': SnapshotMessage
  /** Published each time this process sends a call to a worker, including retries. */
  'telepathine:call:attempt': AttemptMessage
  /** Published when an incoming call is rejected. */
  'telepathine:serve:refused': RefusedMessage
  /** Published when a worker app on this peer changes state. */
  'telepathine:app:state': AppMessage
}

/**
 * Maps each tracing channel's name to its message type. Each is a Node.js `TracingChannel`, made up of channels such as
 * `tracing:telepathine:call:start`.
 *
 * `start` and `end` are published around the start of a call or handler, and `asyncStart` and `asyncEnd` around its
 * completion. On failure, `error` is published before the completion events. All events for a call share the same
 * message object.
 */
export interface DiagnosticTraces {
  /** Traces an outgoing call from start to completion. */
  'telepathine:call': CallMessage
  /** Traces an incoming call, from the moment its handler starts in this process. */
  'telepathine:serve': ServeMessage
}

/** A diagnostic message about another peer. */
export interface PeerMessage {
  /** The name of the reporting peer. One process can run several peers. */
  readonly self: string
  /** The name of the remote peer. */
  readonly peer: string
}

/** The message published when a peer leaves or is declared dead. */
export interface StopMessage extends PeerMessage {
  /** Why the peer stopped: `left` if it shut down, or `failed` if it was declared dead. */
  readonly reason: 'left' | 'failed'
}

/** The message published when a peer is suspected of having failed. */
export interface SuspicionMessage extends PeerMessage {
  /** The name of the first observer to suspect the peer, as far as the reporting peer knows. */
  readonly by: string
}

/** Describes a gossip message that was sent or received. */
export interface GossipMessage {
  /** The name of the reporting peer. */
  readonly self: string
  /** The recipient of a sent message, or the sender's address for a received one (a socket address for datagrams). */
  readonly peer: string
  /**
   * The type of gossip message, or `unknown` for a type added in a newer release. It can also be `offer`, `pull`,
   * `part` or `table`, which this union omits so that existing exhaustive checks still compile.
   */
  readonly kind: 'heartbeat' | 'echo' | 'digest' | 'delta' | 'news' | 'unknown'
  /** Whether the message was sent as a datagram or over a stream. */
  readonly via: 'datagram' | 'stream'
  /** The size of the message, in bytes. */
  readonly bytes: number
}

/** Describes a rejected message or connection. */
export interface RejectedMessage {
  /** The name of the reporting peer. */
  readonly self: string
  /** The sender's address. It can be spoofed if the message is an unencrypted datagram. */
  readonly address: string
  /** A human-readable reason for the rejection. */
  readonly reason: string
  /** The rejection category, as used in the `telepathine_rejected_total` metric. */
  readonly kind: string
}

/** The message published when a connection to a peer is ready. */
export type LinkMessage = PeerMessage

/** The message published when a connection closes or fails to open. */
export interface LinkDownMessage extends PeerMessage {
  /** How the connection ended. `refused` means that the host is reachable, but nothing is listening on the port. */
  readonly how: 'closed' | 'refused' | 'unreachable'
}

/** The message published when a peer's send backlog causes backpressure, or drains. */
export interface BackpressureMessage {
  /** The name of the reporting peer. */
  readonly self: string
  /** `held` if `set` or `say` returned `false` because of the backlog, or `drained` if the backlog has been sent. */
  readonly state: 'held' | 'drained'
}

/** The message published when a peer has read its snapshot at startup. */
export interface SnapshotMessage {
  /** The path to the snapshot file. */
  readonly file: string
  /** The peer's previous incarnation, or 0 if there was none or the file was unusable. */
  readonly incarnation: number
  /** The names of the saved peers through which this peer can rejoin the cluster. */
  readonly peers: readonly string[]
}

/** A call's position in its trace, in W3C Trace Context format. */
export interface TraceContext {
  /** The `traceparent` value, in the form `00-<trace id>-<span id>-<flags>`. */
  readonly traceparent: string
  /** Vendor-specific trace data. Can be empty. */
  readonly tracestate: string
}

/**
 * The type of call, which determines what the caller waits for: one result (`request`), multiple results (`stream`),
 * acceptance by a worker (`push`) or acceptance by a queue (`enqueue`).
 */
export type CallKind = 'request' | 'stream' | 'push' | 'enqueue'

/** Describes an outgoing call on the `telepathine:call` tracing channel. */
export interface CallMessage {
  /** The name of the calling peer. */
  readonly self: string
  /** The name of the service being called. */
  readonly service: string
  /** The type of call. */
  readonly kind: CallKind
  /**
   * The trace context propagated with the call. A `start` subscriber can set it if OpenTelemetry hasn't. An invalid
   * `traceparent` is dropped.
   */
  trace: TraceContext | undefined
  /** The name of the worker that the latest attempt was sent to, or `undefined` before the first attempt. */
  worker: string | undefined
  /** The number of attempts so far. */
  attempts: number
  /** The result, if the call succeeded. */
  result?: unknown
  /** The error, if the call failed. */
  error?: unknown
}

/** Describes an incoming call on the `telepathine:serve` tracing channel. */
export interface ServeMessage {
  /** The name of the peer handling the call. */
  readonly self: string
  /** The name of the service being called. */
  readonly service: string
  /** The type of call. */
  readonly kind: CallKind
  /** The name of the calling peer. */
  readonly from: string
  /** The caller's attempt number, starting at 1. */
  readonly attempt: number
  /** The trace context received with the call. */
  readonly trace: TraceContext | undefined
  /** The error thrown by the handler, if any. */
  error?: unknown
}

/** The message published each time a call is sent to a worker. */
export interface AttemptMessage {
  /** The name of the calling peer. */
  readonly self: string
  /** The name of the service being called. */
  readonly service: string
  /** The name of the worker that the call is sent to. */
  readonly worker: string
  /** The attempt number, starting at 1. */
  readonly attempt: number
}

/** The message published when an incoming call is rejected. */
export interface RefusedMessage {
  /** The name of the reporting peer. */
  readonly self: string
  /** The name of the calling peer. */
  readonly from: string
  /** The name of the requested service, which might not exist. Empty if the name is no longer known. */
  readonly service: string
  /** Why the call was rejected. */
  readonly reason: string
}

/** The message published when a worker app changes state. */
export interface AppMessage {
  /** The name of the peer running the app. */
  readonly self: string
  /** The app's name, in the form `folder/worker`. */
  readonly app: string
  /** The app's new state, such as `running` or `stopped`. */
  readonly state: string
  /** The error message, if any. */
  readonly error: string | undefined
}

/** The name of a diagnostics channel. */
export type Name = keyof DiagnosticMessages
/** The name of a tracing channel. */
export type TraceName = keyof DiagnosticTraces

/**
 * The type argument at `Position` of a Node.js channel that publishes `Message`. The other argument is the store type,
 * and their order differs between versions of `@types/node`.
 */
export type ChannelArgument<Position extends 1 | 2, Message> = Parameters<
  Channel<1, 2>['runStores']
>[0] extends Position
  ? Message
  : unknown

/** A diagnostics channel with typed messages. */
export type Told<N extends Name> = Channel<
  ChannelArgument<1, DiagnosticMessages[N]>,
  ChannelArgument<2, DiagnosticMessages[N]>
>

function typedChannel<N extends Name>(name: N): Told<N> {
  return channel(name) as Told<N>
}

/** The diagnostics channels that this library publishes to, keyed by name. */
export const channels: { readonly [N in Name]: Told<N> } = {
  'telepathine:peer:new': typedChannel('telepathine:peer:new'),
  'telepathine:peer:start': typedChannel('telepathine:peer:start'),
  'telepathine:peer:stop': typedChannel('telepathine:peer:stop'),
  'telepathine:peer:suspect': typedChannel('telepathine:peer:suspect'),
  'telepathine:peer:trust': typedChannel('telepathine:peer:trust'),
  'telepathine:peer:forgotten': typedChannel('telepathine:peer:forgotten'),
  'telepathine:message:sent': typedChannel('telepathine:message:sent'),
  'telepathine:message:received': typedChannel('telepathine:message:received'),
  'telepathine:rejected': typedChannel('telepathine:rejected'),
  'telepathine:link:up': typedChannel('telepathine:link:up'),
  'telepathine:link:down': typedChannel('telepathine:link:down'),
  'telepathine:backpressure': typedChannel('telepathine:backpressure'),
  'telepathine:snapshot:loaded': typedChannel('telepathine:snapshot:loaded'),
  'telepathine:call:attempt': typedChannel('telepathine:call:attempt'),
  'telepathine:serve:refused': typedChannel('telepathine:serve:refused'),
  'telepathine:app:state': typedChannel('telepathine:app:state'),
}

/** The tracing channels that this library publishes to, keyed by name. */
export const traces: {
  readonly [N in TraceName]: TracingChannel<
    ChannelArgument<1, DiagnosticTraces[N]>,
    ChannelArgument<2, DiagnosticTraces[N]>
  >
} = {
  'telepathine:call': tracingChannel<unknown, CallMessage>('telepathine:call'),
  'telepathine:serve': tracingChannel<unknown, ServeMessage>('telepathine:serve'),
}

/**
 * Subscribes to a diagnostics channel. This is a typed version of `subscribe` from `node:diagnostics_channel`.
 *
 * @returns A function that unsubscribes the listener.
 * @throws A `TelepathineError` with code `ERR_OPTION` if the name isn't in {@link channels}, or the listener isn't a
 *   function.
 */
export function subscribe<N extends Name>(name: N, listener: (message: DiagnosticMessages[N]) => void): () => void {
  checkChoice('name', name, Object.keys(channels))
  checkFunction('listener', listener)
  const onMessage = (message: unknown): void => listener(message as DiagnosticMessages[N])
  channels[name].subscribe(onMessage)
  return () => channels[name].unsubscribe(onMessage)
}
