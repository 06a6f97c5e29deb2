import { refuse } from '../common/arguments.js'
import { outsideRequest } from '../common/async/context.js'
import { decodeValue, encodeValue } from '../common/codec/values.js'
import { disposable } from '../common/disposable.js'
import { Topics } from '../peer/events/topics.js'
import { type PeerPort, portOf } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { watchGaps } from './gaps.js'
import { SendWaits } from './send-waits.js'

/** Channels for all processes of a cluster. A channel is the event of the same name. */
export interface PubSub {
  /**
   * Calls a listener for each message of a channel, also for those of this process. The channel is plain text, without
   * wildcards. If the listener throws or rejects, the peer emits `error`.
   *
   * @returns a function that unsubscribes
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  subscribe<T = unknown>(channel: string, listener: (message: T, channel: string) => unknown): (() => void) & Disposable
  /**
   * Sends a copy of a message to the subscribers in all present processes, this one included. Resolves when the system
   * has taken the message, or after 5 seconds with a warning. That is no acknowledgement.
   *
   * @throws TelepathineError by rejection, as {@link Telepathine.say}. No subscriber gets the message then.
   */
  publish(channel: string, message?: unknown): Promise<void>
  /**
   * Calls a listener when this process may have missed messages, so that a cache can clear itself. The call can come
   * late, and also when nothing was missed.
   *
   * @returns a function that removes the listener
   * @throws TelepathineError `ERR_OPTION`
   */
  onGap(listener: () => unknown): (() => void) & Disposable
}

/**
 * Returns the channels of a peer. Every call with the same peer returns the same object.
 *
 * @throws TelepathineError `ERR_OPTION` if `peer` is not a Telepathine
 */
export function pubsub(peer: Telepathine): PubSub {
  const port = portOf(peer)
  return port.own(pubsub, () => channelsOf(port))
}

type Listener = (...values: never[]) => unknown

function channelsOf(port: PeerPort): PubSub {
  const subscribers = new Topics<(message: unknown, event: string) => void>()
  const gapListeners = new Set<() => void>()
  const waits = new SendWaits(port)
  const call = (listener: Listener, name: string, ...values: unknown[]): void =>
    outsideRequest(() => port.announcer.call(listener, name, values))
  watchGaps(port, () => {
    for (const listener of Array.from(gapListeners)) if (gapListeners.has(listener)) listener()
  })
  return {
    subscribe(channel, listener) {
      checkChannel(channel)
      checkListener(listener)
      const deliver = (message: unknown, event: string): void => {
        // `hear` and `Topics` read a `*` as a wildcard.
        if (event === channel) call(listener, channel, message, channel)
      }
      const offOwn = subscribers.add(channel, deliver)
      const offOthers = port.peer.hear(channel, function (message) {
        deliver(message, this.event)
      })
      return disposable(() => {
        offOwn()
        offOthers()
      })
    },
    async publish(channel, message) {
      checkChannel(channel)
      port.peer.say(channel, message, { newcomers: false })
      const own = subscribers.find(channel)
      if (own.length === 0) return waits.add()
      const copy = decodeValue(encodeValue(message, Infinity))
      return waits.add(() => {
        for (const { active, handler } of own) if (active) handler(copy, channel)
      })
    },
    onGap(listener) {
      checkListener(listener)
      const notify = (): void => call(listener, 'gap')
      gapListeners.add(notify)
      return disposable(() => void gapListeners.delete(notify))
    },
  }
}

function checkChannel(channel: unknown): void {
  if (typeof channel === 'string' && channel !== '') return
  throw refuse('channel', channel, 'a string that is not empty', 'ERR_KEY')
}

function checkListener(listener: unknown): void {
  if (typeof listener !== 'function') throw refuse('listener', listener, 'a function')
}
