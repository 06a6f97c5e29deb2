import type { Counters } from '../peer/health/counters.js'
import { counter, byLabel, type Family, gauge, histogram, unlabeled } from './families.js'

/** The metrics of the peer itself: membership, state, anti-entropy and network traffic. */
export function peerFamilies(counters: Counters): Family[] {
  let counted: ReturnType<Counters['census']> | undefined
  // Counting all peers and keys is needed by several metrics, so cache the result until the next microtask. A scrape
  // reads them all synchronously.
  const census = (): ReturnType<Counters['census']> => {
    if (counted === undefined) queueMicrotask(() => (counted = undefined))
    return (counted ??= counters.census())
  }
  return [
    ...membershipFamilies(counters, census),
    ...stateFamilies(counters, census),
    ...replicationFamilies(counters),
    ...networkFamilies(counters),
  ]
}

function membershipFamilies({ view, peers, createdAt }: Counters, census: Counters['census']): Family[] {
  return [
    gauge('start_time_seconds', 'Start time of this peer since the epoch, which identifies its incarnation.', [], () =>
      unlabeled(view.incarnation / 1_000),
    ),
    gauge('creation_time_seconds', 'Unix time at which this peer was created and its counters started.', [], () =>
      unlabeled(createdAt / 1_000),
    ),
    gauge('members', 'Known peers by state, including this one.', ['state'], () => byLabel('state', census().members)),
    counter('member_changes_total', 'State changes of other peers.', ['change'], () => byLabel('change', peers)),
    gauge('phi_max', 'Highest suspicion level (phi) among the observed peers.', [], () => unlabeled(census().maxPhi)),
    counter('heartbeats_total', 'Heartbeat counter of this incarnation.', [], () =>
      unlabeled(view.peer(view.name)?.beat ?? 0),
    ),
  ]
}

function stateFamilies(counters: Counters, census: Counters['census']): Family[] {
  return [
    gauge('keys', 'Keys with a value, including internal keys.', ['owner'], () => {
      const { own, others } = census()
      return byLabel('owner', { self: own.keys, others: others.keys })
    }),
    gauge('state_bytes', 'Size of keys and values, as limited by maxStateBytes.', ['owner'], () => {
      const { own, others } = census()
      return byLabel('owner', { self: own.stateBytes, others: others.stateBytes })
    }),
    gauge('event_bytes', 'Size of the events kept for other peers, as limited by maxEventBytes.', ['owner'], () => {
      const { own, others } = census()
      return byLabel('owner', { self: own.eventBytes, others: others.eventBytes })
    }),
    counter('updates_total', 'Keys and events that this peer wrote.', ['kind'], () =>
      byLabel('kind', counters.localWrites),
    ),
    counter(
      'heard_total',
      'Keys and events received from other peers. The missed series counts events dropped because of a limit.',
      ['kind'],
      () => byLabel('kind', counters.remoteWrites),
    ),
  ]
}

function replicationFamilies({ view, replicationLatency }: Counters): Family[] {
  return [
    gauge('pending_bytes', 'Bytes of local updates waiting to be sent.', [], () => unlabeled(view.stats.pendingBytes)),
    gauge('send_limit_bytes_per_second', 'Rate at which flow control lets this peer send its own updates.', [], () =>
      unlabeled(view.stats.maxBytesPerSecond),
    ),
    counter(
      'backpressure_total',
      'Calls to set and say that returned false (held) or threw ERR_OVERLOAD (refused).',
      ['outcome'],
      () => {
        const { held, refused } = view.stats
        return byLabel('outcome', { held, refused })
      },
    ),
    gauge(
      'lag_seconds',
      'Age of the oldest local update that another peer is missing, or of unacknowledged data. 0 if there is none.',
      [],
      () => unlabeled(view.stats.lagMs / 1_000),
    ),
    histogram('update_delay_seconds', 'Time from a set on another peer until the value arrived on this peer.', [], () =>
      unlabeled(replicationLatency),
    ),
    gauge('differences', 'Suspected gaps in updates that are being repaired.', [], () =>
      unlabeled(view.stats.differences),
    ),
    counter(
      'exchanges_total',
      'Anti-entropy exchanges started, either periodically or after a detected difference.',
      ['cause'],
      () => {
        const { regular, pulled } = view.stats.exchanges
        return byLabel('cause', { regular, difference: pulled })
      },
    ),
    counter('exchanges_unanswered_total', 'Anti-entropy exchanges that received no response.', [], () =>
      unlabeled(view.stats.exchanges.unanswered),
    ),
  ]
}

function networkFamilies(counters: Counters): Family[] {
  const classes = (unit: 'messages' | 'bytes', direction: 'sent' | 'received') => () => {
    const { news, repair, liveness } = counters.view.stats[direction]
    return byLabel('class', {
      news: news[unit],
      repair: repair[unit],
      liveness: liveness[unit],
      work: counters.frames[direction][unit],
    })
  }
  const protocols = (unit: 'messages' | 'bytes', direction: 'sent' | 'received') => () => {
    const { udp, tcp } = trafficByProtocol(counters.traffic, unit, direction)
    return byLabel('protocol', { udp, tcp })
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
      return byLabel('direction', { sent: savedBytesOut, received: savedBytesIn })
    }),
    counter('network_dropped_total', 'Messages not sent because the peer was slow or unreachable.', [], () =>
      unlabeled(counters.traffic.dropped),
    ),
    counter('rejected_total', 'Messages and connections rejected, by reason.', ['reason'], () =>
      byLabel('reason', counters.rejections),
    ),
    counter('unknown_total', 'Messages and entries skipped because only a later release understands them.', [], () =>
      unlabeled(counters.unknownKindCount),
    ),
    gauge('connections', 'TCP connections to peers, including those being opened.', [], () =>
      counters.connections === undefined ? [] : unlabeled(counters.connections),
    ),
    gauge('queued_bytes', 'Bytes waiting to be sent on peer connections.', [], () => unlabeled(counters.queuedBytes)),
  ]
}

function trafficByProtocol(
  traffic: Counters['traffic'],
  unit: 'messages' | 'bytes',
  direction: 'sent' | 'received',
): { readonly udp: number; readonly tcp: number } {
  const { datagramsOut, datagramsIn, datagramBytesOut, datagramBytesIn } = traffic
  const { framesOut, framesIn, frameBytesOut, frameBytesIn } = traffic
  if (unit === 'messages') {
    return direction === 'sent' ? { udp: datagramsOut, tcp: framesOut } : { udp: datagramsIn, tcp: framesIn }
  }
  return direction === 'sent'
    ? { udp: datagramBytesOut, tcp: frameBytesOut }
    : { udp: datagramBytesIn, tcp: frameBytesIn }
}
