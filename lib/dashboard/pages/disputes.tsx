import type { PeerRow, MembershipUpdateRow } from '../../http/live/protocol.js'
import { plural, formatList, formatAge, escapeInvisible } from '../data/format.js'
import { useFeed, useNow, useSharedState } from '../data/hooks.js'
import { Panel, PeerStateBadge, Text } from '../components/text.js'

/** A peer that, in the last minute, was suspected, was declared dead, or refuted a suspicion. */
interface Dispute {
  readonly about: string
  readonly peer: PeerRow | undefined
  /** The membership messages about this peer, newest first. */
  readonly rumours: readonly MembershipUpdateRow[]
  /**
   * Whether the peers disagree: another peer has an unrefuted report of a worse state (suspect or dead) than the local
   * peer sees.
   */
  readonly isOpen: boolean
}

const maxDisputes = 40
/** Maximum number of reporting peers listed for each reported state (suspect, dead or alive). */
const maxListedPeers = 3

const stateSeverity = { alive: 0, left: 0, suspect: 1, dead: 2 } as const

/** Compares what peers reported about each other in the last minute with the local peer's view. */
export function SuspicionsPanel() {
  const { mirror } = useFeed('rumours', 'peers', 'status')
  const now = useNow()
  const disputes = findDisputes([...mirror.rumours.values()], mirror.peers)
  const open = disputes.filter(({ isOpen }) => isOpen).length
  return (
    <Panel
      title="Suspicions"
      className="disputes"
      note={disputes.length === 0 ? undefined : open === 0 ? 'no disputes' : `${plural(open, 'peer')} in dispute`}
    >
      <div class="scroll" tabIndex={0} role="region" aria-label="List of suspicions">
        {disputes.length === 0 && <p class="empty">No suspicions in the last minute.</p>}
        {disputes.length > 0 && (
          <ul class="cases">
            {disputes.slice(0, maxDisputes).map((each) => (
              <DisputeItem key={each.about} {...each} now={now} />
            ))}
            {disputes.length > maxDisputes && <li class="faint">and {disputes.length - maxDisputes} more</li>}
          </ul>
        )}
      </div>
    </Panel>
  )
}

function DisputeItem({ about, peer, rumours, isOpen, now }: Dispute & { readonly now: number }) {
  const { selectPeer } = useSharedState()
  return (
    <li>
      <div>
        <button type="button" class="plain" onClick={() => selectPeer(about)}>
          <Text of={about} />
        </button>
        {peer ? (
          <>
            {' '}
            seen locally as <PeerStateBadge of={peer.state} />
          </>
        ) : (
          <span class="faint"> unknown to this peer</span>
        )}
        {!isOpen && rumours.some(({ verdict }) => verdict !== 'alive') && <span class="faint"> · undisputed</span>}
      </div>
      <ul>
        <ReportedStateLine verdict="dead" updates={rumours} now={now} />
        <ReportedStateLine verdict="suspect" updates={rumours} now={now} />
        <ReportedStateLine verdict="alive" updates={rumours} now={now} />
      </ul>
    </li>
  )
}

const reportedStateLabels = {
  dead: 'declared dead by',
  suspect: 'suspected by',
  alive: 'refuted the suspicion',
} as const

/** Lists the peers that reported the same state (`verdict`) for a peer, and the time of the latest report. */
function ReportedStateLine({
  verdict,
  updates,
  now,
}: {
  readonly verdict: MembershipUpdateRow['verdict']
  readonly updates: readonly MembershipUpdateRow[]
  readonly now: number
}) {
  const same = updates.filter((update) => update.verdict === verdict)
  const [latest] = same
  if (!latest) return null
  const names = formatList(
    same.map(({ by }) => escapeInvisible(by)),
    maxListedPeers,
  )
  const isRefuted = verdict !== 'alive' && same.every(({ stands }) => !stands)
  return (
    <li>
      <span class={`word ${verdict}`}>{reportedStateLabels[verdict]}</span> {verdict !== 'alive' && <bdi>{names}</bdi>}
      <span class="faint">
        {' '}
        {formatAge(now - latest.at)} ago{isRefuted && ', refuted'}
      </span>
    </li>
  )
}

/**
 * Groups membership messages by the peer that they are about. Peers whose state is still in dispute come first,
 * followed by those with the most recent messages.
 */
function findDisputes(rumours: readonly MembershipUpdateRow[], peers: ReadonlyMap<string, PeerRow>): Dispute[] {
  const about = new Map<string, MembershipUpdateRow[]>()
  for (const update of rumours) about.set(update.about, [...(about.get(update.about) ?? []), update])
  const disputes = [...about].map(([name, reports]) => ({
    about: name,
    peer: peers.get(name),
    rumours: reports.sort((a, b) => b.at - a.at),
    isOpen: reports.some(({ verdict, stands }) => {
      return stands && stateSeverity[verdict] > stateSeverity[peers.get(name)?.state ?? 'dead']
    }),
  }))
  return disputes.sort((a, b) => {
    return Number(b.isOpen) - Number(a.isOpen) || (b.rumours[0]?.at ?? 0) - (a.rumours[0]?.at ?? 0)
  })
}
