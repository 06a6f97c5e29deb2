import { useState } from 'preact/hooks'
import type { AppRow, WorkerRow } from '../../http/live/protocol.js'
import { compareNames, formatCount, plural, formatRate, formatList, formatDuration } from '../data/format.js'
import { useFeed } from '../data/hooks.js'
import { List, type Column } from '../components/list.js'
import { ExpandButton, Message, Panel, Text } from '../components/text.js'
import { EntityPanel } from './entities.js'
import { appPrefix, ServiceActions } from './work-actions.js'

/** A table row, which represents either a service across all its workers, or a single worker. */
interface ServiceTableRow {
  readonly id: string
  readonly service: string
  /** The worker's name, or undefined in the summary row for a service. */
  readonly peer: string | undefined
  readonly workers: readonly WorkerRow[]
  readonly apps: readonly AppRow[]
}

/** The Work view, which shows services, worker apps and entities with their metrics. */
export function WorkView() {
  const { mirror } = useFeed('workers', 'apps', 'entities', 'status')
  const [open, setOpen] = useState<ReadonlySet<string>>(new Set())
  const [chosen, setChosen] = useState<string>()
  const services = buildServiceRows([...mirror.workers.values()], [...mirror.apps.values()])
  const isOpen = (service: string): boolean => open.has(service) || services.length === 1
  const lines = services.flatMap((line) => [line, ...(isOpen(line.service) ? buildPeerRows(line) : [])])
  const toggle = (service: string): void => {
    const next = new Set(open)
    if (!next.delete(service)) next.add(service)
    setOpen(next)
  }
  const columns = buildColumns(isOpen, toggle)
  const app = lines.find(({ id }) => id === chosen)?.service ?? ''
  return (
    <main class="single stacked">
      <Panel title="Work" note={plural(services.length, 'service')}>
        <List
          label="List of services"
          className="work"
          rows={lines}
          getKey={({ id }) => id}
          columns={columns}
          empty="No services."
          selectedKey={chosen}
          onSelect={({ id }) => setChosen(id)}
        />
        <AppFailures apps={[...mirror.apps.values()]} />
        <ServiceActions key={app} service={app} />
        <p class="hint faint">
          Workers report every few seconds while receiving calls, or less often if there are many workers. A dash means
          that no data has been reported.
        </p>
      </Panel>
      {mirror.entities.size > 0 && <EntityPanel rows={[...mirror.entities.values()]} />}
    </main>
  )
}

function buildColumns(
  isOpen: (service: string) => boolean,
  toggle: (service: string) => void,
): Column<ServiceTableRow>[] {
  const total =
    (of: (worker: WorkerRow) => number | null) =>
    ({ workers }: ServiceTableRow): number | null => {
      const reported = workers.map(of).filter((value) => value !== null)
      return reported.length === 0 ? null : reported.reduce((sum, value) => sum + value, 0)
    }
  const highest =
    (of: (worker: WorkerRow) => number | null) =>
    ({ workers }: ServiceTableRow): number | null => {
      const reported = workers.map(of).filter((value) => value !== null)
      return reported.length === 0 ? null : Math.max(...reported)
    }
  const metricColumn = (
    id: string,
    title: string,
    value: (line: ServiceTableRow) => number | null,
    format: (value: number) => string,
    level = '',
  ): Column<ServiceTableRow> => ({
    id,
    title,
    cell: (line) => {
      const found = value(line)
      if (found === null) return <span class="faint">–</span>
      return <span class={found > 0 ? level : ''}>{format(found)}</span>
    },
  })
  return [
    {
      id: 'service',
      title: 'Service',
      cell: ({ service, peer, workers, apps }) =>
        peer !== undefined ? (
          <span class="inset">
            <Text of={peer} />
          </span>
        ) : (
          <>
            <ExpandButton name={service} isOpen={isOpen(service)} onToggle={() => toggle(service)} />
            <span class="faint"> {workers.length > 0 || apps.length === 0 ? `×${workers.length}` : ''}</span>
          </>
        ),
    },
    { id: 'app', title: 'App', cell: (line) => <AppState {...line} /> },
    metricColumn(
      'calls',
      'Calls/s',
      total(({ calls }) => calls),
      formatRate,
    ),
    metricColumn(
      'errors',
      'Errors/s',
      total(({ errors }) => errors),
      formatRate,
      'bad',
    ),
    metricColumn(
      'refused',
      'Rejected/s',
      total(({ refused }) => refused),
      formatRate,
      'warn',
    ),
    metricColumn(
      'running',
      'Running',
      total(({ running }) => running),
      formatCount,
    ),
    metricColumn(
      'waiting',
      'Queued',
      total(({ waiting }) => waiting),
      formatCount,
      'warn',
    ),
    metricColumn(
      'p50',
      'p50',
      highest(({ p50 }) => p50),
      formatDuration,
    ),
    metricColumn(
      'p99',
      'p99',
      highest(({ p99 }) => p99),
      formatDuration,
    ),
    {
      id: 'load',
      title: 'Load',
      cell: ({ peer, workers: [worker] }) => peer !== undefined && worker && <Text of={worker.load} />,
    },
    {
      id: 'tags',
      title: 'Version, tags',
      cell: ({ workers }) => {
        const distinct = (values: string[]): string =>
          formatList(
            [...new Set(values)].filter((value) => value !== ''),
            2,
          )
        const parts = [distinct(workers.map(({ version }) => version)), distinct(workers.map(({ tags }) => tags))]
        return <Text of={parts.filter((part) => part !== '').join(' · ')} />
      },
    },
  ]
}

/** Shows an app's state on one peer, or a summary across all peers that have it. */
function AppState({ peer, apps }: ServiceTableRow) {
  const [first] = apps
  if (!first) return null
  if (peer !== undefined) return <AppStateLabel {...first} />
  const known = apps.filter((app) => app.peer !== '').length
  const count = (state: string): number => apps.filter((app) => app.state === state).length
  const [failed, running] = [count('failed'), count('running')]
  if (failed > 0)
    return (
      <span class="word dead">
        failed on {failed} of {known}
      </span>
    )
  if (!first.isWanted) return <span class="faint">{running > 0 ? 'stopping' : 'stopped'}</span>
  return (
    <span class={`word ${running === known && running > 0 ? 'alive' : 'suspect'}`}>
      running on {running} of {known}
    </span>
  )
}

function AppStateLabel({ state }: AppRow) {
  const level = state === 'running' ? 'alive' : state === 'failed' ? 'dead' : state === 'stopped' ? 'left' : 'suspect'
  return (
    <span class={`word ${level}`}>
      <Text of={state} />
    </span>
  )
}

function buildServiceRows(workers: readonly WorkerRow[], apps: readonly AppRow[]): ServiceTableRow[] {
  const names = new Set([...workers.map(({ service }) => service), ...apps.map(({ app }) => appPrefix + app)])
  return [...names].sort(compareNames).map((service) => ({
    id: service,
    service,
    peer: undefined,
    workers: workers.filter((worker) => worker.service === service).sort((a, b) => compareNames(a.peer, b.peer)),
    apps: apps.filter(({ app }) => appPrefix + app === service),
  }))
}

/** Returns a row for each peer that serves the service or reports a state for its app. */
function buildPeerRows({ service, workers, apps }: ServiceTableRow): ServiceTableRow[] {
  const peers = new Set([...workers, ...apps].map(({ peer }) => peer).filter((peer) => peer !== ''))
  return [...peers].sort(compareNames).map((peer) => {
    const isOnPeer = (row: { readonly peer: string }): boolean => row.peer === peer
    return { id: `${peer} ${service}`, service, peer, workers: workers.filter(isOnPeer), apps: apps.filter(isOnPeer) }
  })
}

/** Lists why apps have failed. A table cell has no room for that. */
function AppFailures({ apps }: { readonly apps: readonly AppRow[] }) {
  const peersByFailure = new Map<string, string[]>()
  for (const { app, peer, state, error } of apps) {
    if (error === '' || state === 'running') continue
    const failure = JSON.stringify([app, error])
    peersByFailure.set(failure, [...(peersByFailure.get(failure) ?? []), peer])
  }
  if (peersByFailure.size === 0) return null
  return (
    <ul class="failures" aria-label="App failures" tabIndex={0}>
      {[...peersByFailure].map(([failure, peers]) => {
        const [app, error] = JSON.parse(failure) as [string, string]
        return (
          <li key={failure}>
            <Text of={app} className="mono" /> failed on <Text of={formatList(peers)} />: <Message of={error} />
          </li>
        )
      })}
    </ul>
  )
}
