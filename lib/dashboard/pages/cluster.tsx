import type { PeerRow } from '../../http/live/protocol.js'
import { sampleFields } from '../../http/live/protocol.js'
import { Lag, Traffic } from '../parts/charts.js'
import { diagnosisOf } from '../data/diagnosis.js'
import { Disputes } from './disputes.js'
import { bytes, count, lagged, plural, rate } from '../data/format.js'
import { useFeed } from '../data/hooks.js'
import { Peers } from './peers.js'
import { Ring } from '../parts/ring.js'
import { Panel } from '../parts/text.js'

/** The view `cluster`. */
export function Cluster() {
  return (
    <main class="cluster">
      <Health />
      <Figures />
      <Panel title="Ring" className="ring-panel" note="each peer observes the ones before it">
        <Ring />
      </Panel>
      <Panel title="Peers" className="peers-panel">
        <Peers />
      </Panel>
      <Disputes />
      <Traffic />
      <Lag />
    </main>
  )
}

function Health() {
  const { mirror } = useFeed('peers', 'rumours', 'refusals', 'problems', 'status')
  const diagnosis = diagnosisOf(mirror)
  if (!diagnosis) return null
  const { level, lines } = diagnosis
  return (
    <section class={`health ${level}`} aria-label="Cluster health" aria-live="polite">
      {lines.map((line) => (
        <p key={line}>{line}</p>
      ))}
    </section>
  )
}

/** The key figures of the cluster. */
function Figures() {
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
      <Figure name="Live peers" value={count(live)} />
      <Figure name="Keys" value={count(sum(({ keys }) => keys ?? 0))} note={bytes(sum((peer) => peer.bytes))} />
      {shared.length > 0 && <Figure name="Shared entries" value={count(entries)} note={plural(maps, 'map')} />}
      <Figure name="Updates" value={rate(sample('arrivals') ?? 0)} note="per second" />
      <Figure name="Update lag" value={lag === null ? '–' : lagged(lag)} note="p99" />
      <Figure name="Sent" value={bytes(sent)} note="per second" />
      <Figure name="Calls" value={rate(calls)} note={errors > 0 ? `/s, ${rate(errors)} failed` : 'per second'} />
    </dl>
  )
}

function Figure({ name, value, note = '' }: { readonly name: string; readonly value: string; readonly note?: string }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>
        {value} <span class="note">{note}</span>
      </dd>
    </div>
  )
}
