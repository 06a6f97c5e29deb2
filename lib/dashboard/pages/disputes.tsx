import type { PeerRow, MembershipUpdateRow } from '../../http/live/protocol.js'
import { plural, some, span, visible } from '../data/format.js'
import { useFeed, useNow, useShared } from '../data/hooks.js'
import { Panel, State, Text } from '../parts/text.js'

/** A peer that was suspected, declared dead or refuted a suspicion in the last minute. */
interface Dispute {
  readonly about: string
  readonly peer: PeerRow | undefined
  /** The messages about it, the latest first. */
  readonly rumours: readonly MembershipUpdateRow[]
  /** Whether another peer holds a worse opinion of it than this one, and it has not refuted that. */
  readonly isOpen: boolean
}

const disputesMax = 40
/** Names shown for each opinion. */
const namedMax = 3

const severity = { alive: 0, left: 0, suspect: 1, dead: 2 } as const

/** Compares what peers reported about each other in the last minute with what this peer believes. */
export function Disputes() {
  const { mirror } = useFeed('rumours', 'peers', 'status')
  const now = useNow()
  const disputes = disputesOf([...mirror.rumours.values()], mirror.peers)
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
            {disputes.slice(0, disputesMax).map((each) => (
              <DisputeItem key={each.about} {...each} now={now} />
            ))}
            {disputes.length > disputesMax && <li class="faint">and {disputes.length - disputesMax} more</li>}
          </ul>
        )}
      </div>
    </Panel>
  )
}

function DisputeItem({ about, peer, rumours, isOpen, now }: Dispute & { readonly now: number }) {
  const { choose } = useShared()
  return (
    <li>
      <div>
        <button type="button" class="plain" onClick={() => choose(about)}>
          <Text of={about} />
        </button>
        {peer ? (
          <>
            {' '}
            seen locally as <State of={peer.state} />
          </>
        ) : (
          <span class="faint"> unknown to this peer</span>
        )}
        {!isOpen && rumours.some(({ verdict }) => verdict !== 'alive') && <span class="faint"> · undisputed</span>}
      </div>
      <ul>
        <Opinion verdict="dead" among={rumours} now={now} />
        <Opinion verdict="suspect" among={rumours} now={now} />
        <Opinion verdict="alive" among={rumours} now={now} />
      </ul>
    </li>
  )
}

const words = { dead: 'declared dead by', suspect: 'suspected by', alive: 'refuted the suspicion' } as const

/** The peers that hold the same opinion, and when the last one reported it. */
function Opinion({
  verdict,
  among,
  now,
}: {
  readonly verdict: MembershipUpdateRow['verdict']
  readonly among: readonly MembershipUpdateRow[]
  readonly now: number
}) {
  const same = among.filter((update) => update.verdict === verdict)
  const [latest] = same
  if (!latest) return null
  const names = some(
    same.map(({ by }) => visible(by)),
    namedMax,
  )
  const isRefuted = verdict !== 'alive' && same.every(({ stands }) => !stands)
  return (
    <li>
      <span class={`word ${verdict}`}>{words[verdict]}</span> {verdict !== 'alive' && <bdi>{names}</bdi>}
      <span class="faint">
        {' '}
        {span(now - latest.at)} ago{isRefuted && ', refuted'}
      </span>
    </li>
  )
}

/** Open disputes first, then the latest. */
function disputesOf(rumours: readonly MembershipUpdateRow[], peers: ReadonlyMap<string, PeerRow>): Dispute[] {
  const about = new Map<string, MembershipUpdateRow[]>()
  for (const update of rumours) about.set(update.about, [...(about.get(update.about) ?? []), update])
  const disputes = [...about].map(([name, reports]) => ({
    about: name,
    peer: peers.get(name),
    rumours: reports.sort((a, b) => b.at - a.at),
    isOpen: reports.some(({ verdict, stands }) => {
      return stands && severity[verdict] > severity[peers.get(name)?.state ?? 'dead']
    }),
  }))
  return disputes.sort((a, b) => {
    return Number(b.isOpen) - Number(a.isOpen) || (b.rumours[0]?.at ?? 0) - (a.rumours[0]?.at ?? 0)
  })
}
