import { invalidArgument } from '../../common/arguments.js'
import { HTTPError } from '../errors.js'
import { MessageStream } from '../message-stream.js'
import { booleanParameter, durationParameter, type Parameter } from '../parameters.js'
import type { Route } from '../routes.js'
import type { LocalWrite, PeerPort } from '../../peer/port.js'

/**
 * Maximum number of open event streams. This bounds memory use, because each {@link MessageStream} has its own send
 * buffer.
 */
const maxStreams = 128
const maxPatterns = 16
const maxPatternLength = 1_024
/** Maximum value of the `durationMS` query parameter: one year. */
const maxDurationMs = 31_536_000_000
/** Maximum number of `**` wildcards in a pattern, because each one multiplies the cost of matching a name. */
const maxDoubleStars = 2

const duration = durationParameter('durationMS', 0, maxDurationMs)
const newcomers = booleanParameter('newcomers')
const eventPatterns = patternsParameter('hear')
const keyPatterns = patternsParameter('know')

/** Routes for sending events, and for streaming events and key changes. The streams end when `closing` aborts. */
export function eventRoutes(port: PeerPort, closing: AbortSignal): Route[] {
  const { peer } = port
  let streams = 0
  return [
    {
      method: 'POST',
      path: '/events/:name*',
      writes: true,
      summary:
        'Publishes an event, with the JSON body as its data, to all other peers and to peers that join within ' +
        '?durationMS= (default: 20,000). With ?newcomers=false, only peers that have already joined receive it.',
      query: [duration, newcomers],
      rejects: { headers: ['Idempotency-Key'] },
      requestBody: {},
      responses: { 202: null },
      handler: async (exchange) => {
        const options = { durationMS: exchange.get(duration), newcomers: exchange.get(newcomers) }
        const data = await exchange.body()
        peer.say(exchange.parameter('name'), data, options)
        exchange.empty(202)
      },
    },
    {
      method: 'GET',
      path: '/events',
      writes: false,
      summary:
        'Streams events (say: event, data, from) and key changes (set: peer, key, value, expiresAt). ?hear= ' +
        'filters events and ?know= filters keys by pattern: * matches one segment, and ** any number. Default: ' +
        '?hear=**. The format is server-sent events, or NDJSON if the client accepts it.',
      query: [eventPatterns, keyPatterns],
      responses: { 200: { type: 'text/event-stream', schema: { type: 'string' } } },
      handler: (exchange) => {
        const know = exchange.get(keyPatterns) ?? []
        const hear = exchange.get(eventPatterns) ?? (know.length === 0 ? ['**'] : [])
        if (streams >= maxStreams) {
          const reason = `at most ${maxStreams} event streams can be open`
          throw new HTTPError(503, 'ERR_OVERLOAD', reason, { 'retry-after': '5' })
        }
        const stream = new MessageStream(exchange)
        // A response to HEAD has no body, so there is nothing to wait for.
        if (exchange.request.method === 'HEAD') return stream.end()
        streams++
        const ownEvent = ({ kind, name: event, value: data }: LocalWrite): void => {
          if (kind === 'say') stream.write('say', { event, data, from: peer.name })
        }
        const ownKey = ({ kind, name: key, value, expiresAt }: LocalWrite): void => {
          if (kind === 'set') stream.write('set', { peer: peer.name, key, value, expiresAt: expiresAt ?? null })
        }
        const unsubscribers = [
          ...hear.map((pattern) => port.localWrites.add(pattern, ownEvent)),
          ...know.map((pattern) => port.localWrites.add(pattern, ownKey)),
          ...hear.map((pattern) =>
            peer.hear(pattern, function (data, from) {
              stream.write('say', { event: this.event, data, from })
            }),
          ),
          ...know.map((pattern) =>
            peer.know(pattern, (from, value, key, expiresAt) => {
              stream.write('set', { peer: from, key, value, expiresAt: expiresAt ?? null })
            }),
          ),
        ]
        const end = (): void => {
          closing.removeEventListener('abort', end)
          exchange.signal.removeEventListener('abort', end)
          streams--
          for (const off of unsubscribers) off()
          stream.end({})
        }
        closing.addEventListener('abort', end)
        exchange.signal.addEventListener('abort', end)
      },
    },
  ]
}

function patternsParameter(name: string): Parameter<readonly string[]> {
  return {
    name,
    schema: { type: 'array', items: { type: 'string' }, maxItems: maxPatterns },
    parse(pattern, previous = []) {
      if (previous.length === maxPatterns) {
        throw new HTTPError(400, 'ERR_OPTION', `${name} must have at most ${maxPatterns} patterns`)
      }
      const doubleStars = pattern.split(':').filter((segment) => segment === '**').length
      if (pattern === '' || pattern.length > maxPatternLength || doubleStars > maxDoubleStars) {
        const rule = `a pattern of 1 to ${maxPatternLength} characters, with ** at most ${maxDoubleStars} times`
        throw invalidArgument(name, pattern, rule, 'ERR_KEY')
      }
      return [...previous, pattern]
    },
  }
}
