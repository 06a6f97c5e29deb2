import { invalidArgument } from '../common/arguments.js'
import { decodeValue } from '../common/codec/values.js'
import { disposable } from '../common/disposable.js'
import { checkNoExtraArguments } from '../common/extra-arguments.js'
import { checkFunction } from '../common/options.js'
import { Topics } from '../peer/events/topics.js'
import { type PeerPort, getPeerPort } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { watchGaps } from './gaps.js'
import { PublishTracker } from './publish-tracker.js'

/** Cluster-wide publish/subscribe. Each channel corresponds to the peer event with the same name. */
export interface PubSub {
  /**
   * Calls `listener` for each message on a channel, including messages published by this process. The channel name is
   * matched literally, without wildcards. If the listener throws or rejects, the peer emits an `error` event.
   *
   * @returns A function that unsubscribes the listener.
   * @throws A `TelepathineError` with code `ERR_KEY` if the channel name is invalid, or `ERR_OPTION` if the listener
   *   isn't a function.
   */
  subscribe<T = unknown>(channel: string, listener: (message: T, channel: string) => unknown): (() => void) & Disposable
  /**
   * Publishes a copy of `message` to subscribers in all processes currently in the cluster, including this one.
   *
   * Resolves once the message has been handed to the operating system, or after 5 seconds with a warning. This doesn't
   * confirm that subscribers received it.
   *
   * @throws Rejects with a `TelepathineError` in the same cases where {@link Telepathine.say} throws. No subscriber
   *   receives the message.
   */
  publish(channel: string, message?: unknown): Promise<void>
  /**
   * Calls `listener` when this process might have missed messages, for example so that you can clear a cache. The
   * notification can be delayed, and false positives are possible.
   *
   * @returns A function that removes the listener.
   * @throws A `TelepathineError` with code `ERR_OPTION` if the listener isn't a function.
   */
  onGap(listener: () => unknown): (() => void) & Disposable
}

/**
 * Returns the publish/subscribe interface for a peer. Repeated calls with the same peer return the same object.
 *
 * @throws A `TelepathineError` with code `ERR_OPTION` if `peer` isn't a `Telepathine` instance.
 */
export function pubsub(peer: Telepathine): PubSub
export function pubsub(peer: Telepathine, ...extra: unknown[]): PubSub {
  checkNoExtraArguments('pubsub(peer)', extra, 0)
  const port = getPeerPort(peer)
  return port.getOrCreate(pubsub, () => createPubSub(port))
}

type Listener = (...values: never[]) => unknown

function createPubSub(port: PeerPort): PubSub {
  const subscribers = new Topics<(message: unknown, event: string) => void>()
  const gapListeners = new Set<() => void>()
  const tracker = new PublishTracker(port)
  const call = (listener: Listener, name: string, ...values: unknown[]): void =>
    port.announcer.call(listener, name, values)
  watchGaps(port, () => {
    for (const listener of Array.from(gapListeners)) if (gapListeners.has(listener)) listener()
  })
  return {
    subscribe(channel, listener, ...extra: unknown[]) {
      checkNoExtraArguments('subscribe(channel, listener)', extra, 0)
      checkChannel(channel)
      checkFunction('listener', listener)
      const deliver = (message: unknown, event: string): void => {
        // Compare the name exactly, because `hear` and `Topics` treat `*` as a wildcard.
        if (event === channel) call(listener, channel, message, channel)
      }
      const offLocal = subscribers.add(channel, deliver)
      const offRemote = port.peer.hear(channel, function (message) {
        deliver(message, this.event)
      })
      return disposable(() => {
        offLocal()
        offRemote()
      })
    },
    async publish(channel, message) {
      checkNoExtraArguments('publish(channel, message)', arguments, 2, 'send a single message, and await the result')
      checkChannel(channel)
      const encoded = port.peer.sayAndCopy(channel, message)
      return tracker.add(() => {
        const own = subscribers.find(channel)
        const copy = own.length > 0 ? decodeValue(encoded) : undefined
        for (const { active, handler } of own) if (active) handler(copy, channel)
      })
    },
    onGap(listener) {
      checkFunction('listener', listener)
      const notify = (): void => call(listener, 'gap')
      gapListeners.add(notify)
      return disposable(() => void gapListeners.delete(notify))
    },
  }
}

function checkChannel(channel: unknown): void {
  if (typeof channel === 'string' && channel !== '') return
  throw invalidArgument('channel', channel, 'a non-empty string', 'ERR_KEY')
}
