import { type PeerRow, type QueueRow, sampleFields } from '../../http/live/protocol.js'
import { LagChart, TrafficChart } from '../components/charts.js'
import { diagnoseMirror } from '../data/diagnosis.js'
import { SuspicionsPanel } from './disputes.js'
import {
  formatBytes,
  formatCount,
  formatLag,
  plural,
  formatRate,
  formatAge,
  formatTime,
  escapeInvisible,
} from '../data/format.js'
import { useFeed, useNow } from '../data/hooks.js'
import { queuesLink, formatTotal, findUnhealthyQueues } from '../data/queue-health.js'
import { PeerList } from './peers.js'
import { PeerRing } from '../components/ring.js'
import { Panel } from '../components/text.js'

/** The Cluster view. */
export function ClusterView() {
  return (
    <main class="cluster">
      <HealthSummary />
      <div class="key-figures">
        <ClusterStats />
        <QueueStats />
      </div>
      <Panel title="Ring" className="ring-panel" note="each peer monitors its predecessors">
        <PeerRing />
      </Panel>
      <Panel title="Peers" className="peers-panel">
        <PeerList />
      </Panel>
      <SuspicionsPanel />
      <TrafficChart />
      <LagChart />
    </main>
  )
}

function HealthSummary() {
  const { mirror, connection } = useFeed('peers', 'rumours', 'refusals', 'problems', 'queues', 'status')
  const diagnosis = diagnoseMirror(mirror)
  if (!diagnosis) return null
  if (connection.status !== 'live') {
    return (
      <section class="health unknown" aria-label="Cluster health" aria-live="polite">
        <p>The health of the cluster is unknown. This page shows its state at {formatTime(mirror.at)}.</p>
      </section>
    )
  }
  const { level, lines, findings } = diagnosis
  const ofCluster = lines.map((line) => <p key={line}>{line}</p>)
  const ofQueue = findings.map(({ text, link }, at) => (
    <p key={at}>
      <a href={link}>{text}</a>
    </p>
  ))
  return (
    <section class={`health ${level}`} aria-label="Cluster health" aria-live="polite">
      {level === 'bad' ? [...ofCluster, ...ofQueue] : [...ofQueue, ...ofCluster]}
    </section>
  )
}

/** The cluster's headline statistics. */
function ClusterStats() {
  const { mirror } = useFeed('peers', 'history', 'workers', 'shared', 'status')
  const peers = [...mirror.peers.values()]
  const workers = [...mirror.workers.values()]
  const sum = (of: (peer: PeerRow) => number): number => peers.reduce((total, peer) => total + of(peer), 0)
  const live = peers.filter(({ state }) => state === 'alive' || state === 'suspect').length
  const last = mirror.history.at(-1)
  const sample = (field: (typeof sampleFields)[number]): number | null => last?.[sampleFields.indexOf(field)] ?? null
  const sent = (['news', 'repair', 'liveness', 'work'] as const).reduce((all, field) => all + (sample(field) ?? 0), 0)
  const lag = sample('lag99')
  const calls = workers.reduce((all, worker) => all + (worker.calls ?? 0), 0)
  const errors = workers.reduce((all, worker) => all + (worker.errors ?? 0), 0)
  const shared = [...mirror.shared.values()]
  const entries = shared.reduce((all, { size }) => all + size, 0)
  const maps = shared.filter(({ key }) => key.startsWith('map ')).length
  return (
    <dl class="figures">
      <Stat name="Live peers" value={formatCount(live)} />
      <Stat
        name="Keys"
        value={formatCount(sum(({ keys }) => keys ?? 0))}
        note={formatBytes(sum((peer) => peer.bytes))}
      />
      {shared.length > 0 && <Stat name="Shared entries" value={formatCount(entries)} note={plural(maps, 'map')} />}
      <Stat name="Updates" value={formatRate(sample('arrivals') ?? 0)} note="per second" />
      <Stat name="Update lag" value={lag === null ? '–' : formatLag(lag)} note="p99" />
      <Stat name="Sent" value={formatBytes(sent)} note="per second" />
      <Stat
        name="Calls"
        value={formatRate(calls)}
        note={errors > 0 ? `/s, ${formatRate(errors)} failed` : 'per second'}
      />
    </dl>
  )
}

/**
 * The queue's headline statistics. Each one links to the most affected job name, such as the one with the most dead
 * letters.
 */
function QueueStats() {
  const { queue, queues } = useFeed('queues', 'status').mirror
  const now = useNow()
  if (queue === null) return null
  const rows = [...queues.values()]
  const { dead, unserved } = findUnhealthyQueues(rows)
  const [oldest] = rows
    .filter(({ oldestDueAt }) => oldestDueAt)
    .sort((a, b) => (a.oldestDueAt ?? 0) - (b.oldestDueAt ?? 0))
  const linkTo = (row: QueueRow | undefined, state: string): string => queuesLink(row && { name: row.key, state })
  const unknown = { value: '–', note: 'not reported by this engine' }
  const noAge = rows.some(({ delayed }) => delayed === null) ? unknown : { value: 'none' }
  return (
    <dl class="figures">
      <Stat
        name="Dead letters"
        link={linkTo(dead[0], 'dead')}
        {...(rows.some((row) => row.dead === null) ? unknown : { value: formatTotal(dead, 'dead') })}
      />
      <Stat
        name="Unserved jobs"
        link={linkTo(unserved[0], 'waiting')}
        value={formatTotal(unserved, 'waiting')}
        note="waiting"
      />
      <Stat
        name="Oldest due job"
        link={linkTo(oldest, 'waiting')}
        {...(oldest?.oldestDueAt
          ? {
              value: formatAge(now - oldest.oldestDueAt),
              note: `${escapeInvisible(oldest.key)}${oldest.isPaused ? ', paused' : ''}`,
            }
          : noAge)}
      />
    </dl>
  )
}

function Stat(props: {
  readonly name: string
  readonly value: string
  readonly note?: string
  readonly link?: string
}) {
  const { name, value, note = '', link } = props
  return (
    <div>
      <dt>{name}</dt>
      <dd>
        {link === undefined ? (
          value
        ) : (
          <a href={link} aria-label={`${name}: ${value}`}>
            {value}
          </a>
        )}{' '}
        <span class="note">{note}</span>
      </dd>
    </div>
  )
}
