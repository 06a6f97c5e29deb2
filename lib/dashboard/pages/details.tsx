import { formatDateTime, formatBytes, formatCount, formatAge } from '../data/format.js'
import { useFeed, useNow, useSharedState } from '../data/hooks.js'
import { PhiMeter } from './peers.js'
import { PeerStateBadge, Text } from '../components/text.js'

/**
 * Only peer names that match this pattern become links, because names come from other peers and can contain anything.
 */
const addressPattern = /^(\[[0-9a-f:.]+\]|[a-z0-9][a-z0-9.-]*):\d{1,5}$/i

/** The details of the selected peer. */
export function PeerDetails() {
  const { mirror } = useFeed('peers', 'workers', 'problems', 'status')
  const { selectedPeer, selectPeer, showKeys } = useSharedState()
  const now = useNow()
  const peer = selectedPeer === undefined ? undefined : mirror.peers.get(selectedPeer)
  if (!peer) return null
  const services = [...mirror.workers.values()].filter((worker) => worker.peer === peer.key)
  const problems = [...mirror.problems.values()].filter((problem) => problem.peer === peer.key)
  const isSelf = peer.key === mirror.self?.name
  return (
    <aside class="details" aria-label="Selected peer">
      <header>
        <h2>
          <Text of={peer.key} />
        </h2>
        <button type="button" onClick={() => selectPeer(undefined)} aria-label="Close">
          ✕
        </button>
      </header>
      <dl>
        <dt>State</dt>
        <dd>
          <PeerStateBadge of={peer.state} /> for {formatAge(now - peer.since)}
        </dd>
        {problems.length > 0 && (
          <>
            <dt>Problems</dt>
            <dd>
              <ul>
                {problems.map(({ key, cause, remedy }) => (
                  <li key={key}>
                    <Text of={`${cause}; ${remedy}`} className="wrap" />
                  </li>
                ))}
              </ul>
            </dd>
          </>
        )}
        <dt>Suspicion (φ)</dt>
        <dd>
          {isSelf ? 'this peer' : <PhiMeter phi={peer.phi} max={mirror.self?.phiThreshold} />}
          {peer.phi !== null && ` of ${mirror.self?.phiThreshold ?? 8}`}
        </dd>
        <dt>Incarnation</dt>
        <dd>
          {peer.incarnation}
          <br />
          <span class="faint">{formatDateTime(peer.incarnation)}</span>
        </dd>
        <dt>Log</dt>
        <dd>received up to version {formatCount(peer.version)}</dd>
        <dt>Keys</dt>
        <dd>
          {peer.keys === null ? '…' : formatCount(peer.keys)}, {formatBytes(peer.bytes)}{' '}
          <button type="button" class="link" onClick={() => showKeys(peer.key)}>
            show
          </button>
        </dd>
        {services.length > 0 && (
          <>
            <dt>Services</dt>
            <dd>
              <ul>
                {services.map(({ key, service }) => (
                  <li key={key}>
                    <Text of={service} className="mono" />
                  </li>
                ))}
              </ul>
            </dd>
          </>
        )}
        {peer.metadata !== '' && (
          <>
            <dt>Metadata</dt>
            <dd>
              <Text of={peer.metadata} className="mono wrap" />
            </dd>
          </>
        )}
        {!isSelf && addressPattern.test(peer.key) && (
          <>
            <dt>Dashboard</dt>
            <dd>
              <a href={`http://${peer.key}/`} rel="noreferrer" target="_blank">
                open (if enabled on that peer)
              </a>
            </dd>
          </>
        )}
      </dl>
    </aside>
  )
}
