import type { PeerRow, MembershipUpdateRow } from '../../http/live/protocol.js'
import { createNameShortener } from '../data/diagnosis.js'
import { formatCount, formatList } from '../data/format.js'
import { useFeed, useSharedState } from '../data/hooks.js'
import { StateShape } from './text.js'

/** `size` is the width and height of the drawing, and `radius` is the radius of the ring. */
const size = 400
const radius = 138
/**
 * In a cluster of up to this many peers, every peer is labeled. In a larger one, only the local and selected peers are,
 * plus the suspect and dead peers if there are at most `maxProblemLabels` of them.
 */
const maxFullyLabeledPeers = 32
const maxProblemLabels = 14
const maxLabelLength = 22
const lineHeight = 13
/** An upper bound on the width of a character in a label. */
const characterWidth = 7
/** If there are more membership messages than this, the lines that represent suspicions are drawn faintly. */
const maxOpaqueSuspicionLines = 60

/** A peer's position in the drawing. */
interface PeerPosition {
  readonly peer: PeerRow
  readonly angle: number
  readonly x: number
  readonly y: number
}

/**
 * Draws the peers in ring order. Each peer that the local peer observes has a halo that grows with phi. A line connects
 * an observer to each peer that it suspects or has declared dead.
 */
export function PeerRing() {
  const { mirror } = useFeed('peers', 'rumours', 'status')
  const { selectedPeer, selectPeer } = useSharedState()
  const { self } = mirror
  const peers = [...mirror.peers.values()].sort((a, b) => a.place - b.place)
  const positions = new Map(peers.map((peer, i) => [peer.key, positionOnRing(peer, (i / peers.length) * 2 * Math.PI)]))
  const short = createNameShortener(peers.map(({ key }) => key))
  const labelled = new Set(peersToLabel(peers, self?.name, selectedPeer))
  const named = [...positions.values()].filter(({ peer }) => labelled.has(peer.key))
  const dot = Math.max(3, Math.min(8, 260 / peers.length))
  const by = (state: PeerRow['state']): number => peers.filter((peer) => peer.state === state).length
  const live = by('alive') + by('suspect')
  const all = peers.length - by('left')
  const bad = (['suspect', 'dead', 'left'] as const).filter((state) => by(state) > 0)
  const problems = peers.filter(({ state }) => state === 'dead' || state === 'suspect').map(({ key }) => short(key))
  const details = problems.length > 0 ? `; dead or suspect: ${formatList(problems, 5)}` : ''
  const summary = `${live} of ${all} peers alive${details}`
  const labels = layOutLabels(named, dot).map((label) => ({ ...label, text: truncateLabel(short(label.peer.key)) }))
  const margin = Math.max(
    0,
    ...labels.map(({ text, anchor, x }) => {
      const room = anchor === 'end' ? x : size - x
      return anchor === 'middle' ? 0 : text.length * characterWidth - room
    }),
  )
  return (
    <svg class="ring" viewBox={`${-margin} 0 ${size + 2 * margin} ${size}`} role="img" aria-label={summary}>
      <circle class="track" cx={size / 2} cy={size / 2} r={radius} />
      <g class={mirror.rumours.size > maxOpaqueSuspicionLines ? 'many' : ''}>
        {[...mirror.rumours.values()].map((update) => (
          <SuspicionLine key={update.key} update={update} positions={positions} />
        ))}
      </g>
      {[...positions.values()].map((position) => {
        const { peer, x, y } = position
        const { key, state, phi } = peer
        const heat = Math.min(1, (phi ?? 0) / (self?.phiThreshold ?? 8))
        return (
          <g
            key={key}
            class={`spot${key === selectedPeer ? ' chosen' : ''}`}
            transform={`translate(${x} ${y})`}
            onClick={() => selectPeer(key === selectedPeer ? undefined : key)}
          >
            <title>{`${key}: ${state}${phi === null ? '' : `, phi ${phi}`}`}</title>
            <circle class="target" r={Math.max(dot + 3, 8)} />
            {heat > 0.02 && <circle class="halo" r={dot + 2 + heat * 12} />}
            {key === self?.name && <circle class="own" r={dot + 3.5} />}
            {key === selectedPeer && <circle class="choice" r={dot + 6} />}
            <StateShape state={state} size={state === 'alive' ? dot : Math.max(dot, 4.5)} />
          </g>
        )
      })}
      {labels.map(({ peer, x, y, anchor, text }) => (
        <text
          key={peer.key}
          class={`name ${peer.state}${peer.key === self?.name ? ' self' : ''}`}
          text-anchor={anchor}
          x={x}
          y={y}
        >
          {text}
        </text>
      ))}
      <text class="figure" x={size / 2} y={size / 2 + 8}>
        {formatCount(live)}
        <tspan class="of"> / {formatCount(all)}</tspan>
      </text>
      <text class="caption" x={size / 2} y={size / 2 + 28}>
        alive
      </text>
      <text class={`caption ${by('dead') > 0 ? 'bad' : 'warn'}`} x={size / 2} y={size / 2 + 46}>
        {bad.map((state) => `${by(state)} ${state === 'left' ? 'stopped' : state}`).join(' · ')}
      </text>
    </svg>
  )
}

function positionOnRing(peer: PeerRow, angle: number): PeerPosition {
  const x = size / 2 + radius * Math.sin(angle)
  const y = size / 2 - radius * Math.cos(angle)
  return { peer, angle, x: Math.round(x * 10) / 10, y: Math.round(y * 10) / 10 }
}

/** Returns the names of the peers that get a label. */
function peersToLabel(peers: readonly PeerRow[], self: string | undefined, chosen: string | undefined): string[] {
  if (peers.length <= maxFullyLabeledPeers) return peers.map(({ key }) => key)
  const problems = peers.filter(({ state }) => state === 'suspect' || state === 'dead').map(({ key }) => key)
  const first = [self, chosen].filter((name) => name !== undefined)
  return [...first, ...(problems.length <= maxProblemLabels ? problems : [])]
}

/** Positions the labels next to their peers so that they don't overlap. */
function layOutLabels(positions: readonly PeerPosition[], dot: number) {
  const distance = radius + dot + 11
  const labels = positions.map(({ peer, angle }) => {
    const sine = Math.sin(angle)
    const anchor = Math.abs(sine) < 0.04 ? ('middle' as const) : sine > 0 ? ('start' as const) : ('end' as const)
    return { peer, anchor, x: size / 2 + distance * sine, y: size / 2 - distance * Math.cos(angle) + 3.5 }
  })
  for (const side of ['start', 'end']) {
    // Move overlapping labels toward the vertical center of each side, where there is more room.
    for (const direction of [1, -1]) {
      const half = labels.filter(({ anchor, y }) => anchor === side && y < size / 2 === (direction === 1))
      half.sort((a, b) => (a.y - b.y) * direction)
      for (const [i, label] of half.entries()) {
        const before = half[i - 1]
        if (before && (label.y - before.y) * direction < lineHeight) label.y = before.y + lineHeight * direction
      }
    }
  }
  return labels
}

function truncateLabel(text: string): string {
  return text.length > maxLabelLength ? `${text.slice(0, maxLabelLength - 1)}…` : text
}

/** A line from an observer to the peer that it suspects or has declared dead. */
function SuspicionLine({
  update,
  positions,
}: {
  readonly update: MembershipUpdateRow
  readonly positions: ReadonlyMap<string, PeerPosition>
}) {
  const { by, about, verdict, stands } = update
  const from = positions.get(by)
  const to = positions.get(about)
  if (!from || !to || !stands || verdict === 'alive' || from === to) return null
  const middle = size / 2
  const bend = (a: number, b: number): number => Math.round((a + b + 2 * middle) / 4)
  const path = `M${from.x} ${from.y}Q${bend(from.x, to.x)} ${bend(from.y, to.y)} ${to.x} ${to.y}`
  return <path class={`chord ${verdict}`} d={path} />
}
