import type { Counters } from '../peer/health/counters.js'
import { counter, each, type Family, gauge, histogram, only } from './families.js'

/** The metrics of the peer itself: membership, state, anti-entropy and network traffic. */
export function peerFamilies(counters: Counters): Family[] {
  let counted: ReturnType<Counters['census']> | undefined
  // a scrape reads all families in one go, and needs only one count of all peers
  const census = (): ReturnType<Counters['census']> => {
    if (counted === undefined) queueMicrotask(() => (counted = undefined))
    return (counted ??= counters.census())
  }
  return [...membership(counters, census), ...state(counters, census), ...updates(counters), ...network(counters)]
}

function membership({ view, peers, createdAt }: Counters, census: Counters['census']): Family[] {
  return [
    gauge('start_time_seconds', 'Start time of this peer since the epoch, which identifies its incarnation.', [], () =>
      only(view.incarnation / 1_000),
    ),
    gauge('creation_time_seconds', 'Unix time at which this peer was created and its counters started.', [], () =>
      only(createdAt / 1_000),
    ),
    gauge('members', 'Known peers by state, including this one.', ['state'], () => each('state', census().members)),
    counter('member_changes_total', 'State changes of other peers.', ['change'], () => each('change', peers)),
    gauge('phi_max', 'Highest suspicion level (phi) among the observed peers.', [], () => only(census().phiMax)),
    counter('heartbeats_total', 'Heartbeat counter of this incarnation.', [], () =>
      only(view.peer(view.name)?.beat ?? 0),
    ),
  ]
}

function state(counters: Counters, census: Counters['census']): Family[] {
  return [
    gauge('keys', 'Keys with a value, including internal keys.', ['owner'], () => {
      const { own, others } = census()
      return each('owner', { self: own.keys, others: others.keys })
    }),
    gauge('state_bytes', 'Size of keys and values, as limited by maxStateBytes.', ['owner'], () => {
      const { own, others } = census()
      return each('owner', { self: own.stateBytes, others: others.stateBytes })
    }),
    gauge('event_bytes', 'Size of the events kept for other peers, as limited by maxEventBytes.', ['owner'], () => {
      const { own, others } = census()
      return each('owner', { self: own.eventBytes, others: others.eventBytes })
    }),
    counter('updates_total', 'Keys and events that this peer wrote.', ['kind'], () => each('kind', counters.own)),
    counter(
      'heard_total',
      'Keys and events received from other peers. The missed series counts events dropped because of a limit.',
      ['kind'],
      () => each('kind', counters.heard),
    ),
  ]
}

function updates({ view, delays }: Counters): Family[] {
  return [
    gauge('pending_bytes', 'Bytes of local updates waiting to be sent.', [], () => only(view.stats.pendingBytes)),
    gauge('send_limit_bytes_per_second', 'Rate at which flow control lets this peer send its own updates.', [], () =>
      only(view.stats.bytesPerSecondMax),
    ),
    counter(
      'backpressure_total',
      'Calls to set and say that returned false (held) or threw ERR_OVERLOAD (refused).',
      ['outcome'],
      () => {
        const { held, refused } = view.stats
        return each('outcome', { held, refused })
      },
    ),
    gauge(
      'lag_seconds',
      'Age of the oldest local update that another peer is missing, or of unacknowledged data. 0 if there is none.',
      [],
      () => only(view.stats.lagMs / 1_000),
    ),
    histogram('update_delay_seconds', 'Time from a set on another peer until the value arrived on this peer.', [], () =>
      only(delays),
    ),
    gauge('differences', 'Suspected gaps in updates that are being repaired.', [], () => only(view.stats.differences)),
    counter(
      'exchanges_total',
      'Anti-entropy exchanges started, either periodically or after a detected difference.',
      ['cause'],
      () => {
        const { regular, pulled } = view.stats.exchanges
        return each('cause', { regular, difference: pulled })
      },
    ),
    counter('exchanges_unanswered_total', 'Anti-entropy exchanges that received no response.', [], () =>
      only(view.stats.exchanges.unanswered),
    ),
  ]
}

function network(counters: Counters): Family[] {
  const classes = (of: 'messages' | 'bytes', way: 'sent' | 'received') => () => {
    const { news, repair, liveness } = counters.view.stats[way]
    return each('class', { news: news[of], repair: repair[of], liveness: liveness[of], work: counters.frames[way][of] })
  }
  const protocols = (of: 'messages' | 'bytes', way: 'sent' | 'received') => () => {
    const { udp, tcp } = byProtocol(counters.traffic, of, way)
    return each('protocol', { udp, tcp })
  }
  return [
    counter('sent_messages_total', 'Messages sent, by class.', ['class'], classes('messages', 'sent')),
    counter('sent_bytes_total', 'Bytes in messages sent, by class.', ['class'], classes('bytes', 'sent')),
    counter('received_messages_total', 'Messages received, by class.', ['class'], classes('messages', 'received')),
    counter('received_bytes_total', 'Bytes in messages received, by class.', ['class'], classes('bytes', 'received')),
    counter(
      'network_sent_messages_total',
      'Datagrams (udp) and frames (tcp) sent.',
      ['protocol'],
      protocols('messages', 'sent'),
    ),
    counter(
      'network_sent_bytes_total',
      'Bytes sent, excluding IP, UDP and TCP headers.',
      ['protocol'],
      protocols('bytes', 'sent'),
    ),
    counter(
      'network_received_messages_total',
      'Datagrams (udp) and frames (tcp) received.',
      ['protocol'],
      protocols('messages', 'received'),
    ),
    counter(
      'network_received_bytes_total',
      'Bytes received, excluding IP, UDP and TCP headers.',
      ['protocol'],
      protocols('bytes', 'received'),
    ),
    counter('compression_saved_bytes_total', 'Bytes saved by compression, by direction.', ['direction'], () => {
      const { savedBytesOut = 0, savedBytesIn = 0 } = counters.traffic
      return each('direction', { sent: savedBytesOut, received: savedBytesIn })
    }),
    counter('network_dropped_total', 'Messages not sent because the peer was slow or unreachable.', [], () =>
      only(counters.traffic.dropped),
    ),
    counter('rejected_total', 'Messages and connections rejected, by reason.', ['reason'], () =>
      each('reason', counters.rejections),
    ),
    counter('unknown_total', 'Messages and entries skipped because only a later release understands them.', [], () =>
      only(counters.unknown),
    ),
    gauge('connections', 'TCP connections to peers, including those being opened.', [], () =>
      counters.connections === undefined ? [] : only(counters.connections),
    ),
    gauge('queued_bytes', 'Bytes waiting to be sent on peer connections.', [], () => only(counters.queuedBytes)),
  ]
}

function byProtocol(
  traffic: Counters['traffic'],
  of: 'messages' | 'bytes',
  way: 'sent' | 'received',
): { readonly udp: number; readonly tcp: number } {
  const { datagramsOut, datagramsIn, datagramBytesOut, datagramBytesIn } = traffic
  const { framesOut, framesIn, frameBytesOut, frameBytesIn } = traffic
  if (of === 'messages') {
    return way === 'sent' ? { udp: datagramsOut, tcp: framesOut } : { udp: datagramsIn, tcp: framesIn }
  }
  return way === 'sent' ? { udp: datagramBytesOut, tcp: frameBytesOut } : { udp: datagramBytesIn, tcp: frameBytesIn }
}
