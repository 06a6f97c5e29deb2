import { useState } from 'preact/hooks'
import type { EntityRow } from '../../http/live/protocol.js'
import { compareNames, formatCount, plural } from '../data/format.js'
import { List, type Column } from '../components/list.js'
import { ExpandButton, Panel, Text } from '../components/text.js'

/** A table row, which represents either an entity type across all its hosts, or a single host. */
interface EntityTableRow {
  readonly type: string
  /** The host's name, or undefined in the summary row for a type. */
  readonly peer?: string
  readonly hosts: readonly EntityRow[]
}

/** A panel with entity counts, by type and host. */
export function EntityPanel({ rows }: { readonly rows: readonly EntityRow[] }) {
  const [closed, setClosed] = useState<ReadonlySet<string>>(new Set())
  const types = new Map<string, EntityRow[]>()
  for (const row of [...rows].sort((a, b) => compareNames(a.type, b.type) || compareNames(a.peer, b.peer))) {
    const hosts = types.get(row.type) ?? []
    types.set(row.type, hosts)
    hosts.push(row)
  }
  const lines = [...types].flatMap(([type, hosts]): EntityTableRow[] => [
    { type, hosts },
    ...(closed.has(type) ? [] : hosts.map((host) => ({ type, peer: host.peer, hosts: [host] }))),
  ])
  const toggle = (type: string): void => {
    const next = new Set(closed)
    if (!next.delete(type)) next.add(type)
    setClosed(next)
  }
  const name: Column<EntityTableRow> = {
    id: 'type',
    title: 'Type',
    cell: ({ type, peer, hosts }) =>
      peer === undefined ? (
        <>
          <ExpandButton name={type} isOpen={!closed.has(type)} onToggle={() => toggle(type)} />
          <span class="faint"> ×{hosts.length}</span>
        </>
      ) : (
        <span class="inset">
          <Text of={peer} />
        </span>
      ),
  }
  return (
    <Panel title="Entities" className="fitted" note={plural(types.size, 'type')}>
      <List
        label="Entities by type and host"
        className="entities"
        rows={lines}
        getKey={({ type, peer = '' }) => `${peer} ${type}`}
        columns={[name, ...countColumns]}
        empty="No entities."
      />
    </Panel>
  )
}

const countColumns = [
  countColumn('open', 'Open'),
  countColumn('waiting', 'Waiting', 'warn'),
  countColumn('listeners', 'Listeners'),
  countColumn('shards', 'Shards'),
]

function countColumn(
  id: 'open' | 'waiting' | 'listeners' | 'shards',
  title: string,
  level = '',
): Column<EntityTableRow> {
  return {
    id,
    title,
    cell: ({ hosts }) => {
      if (hosts.every((host) => host[id] === null)) return <span class="faint">–</span>
      const sum = hosts.reduce((total, host) => total + (host[id] ?? 0), 0)
      return <span class={sum > 0 ? level : ''}>{formatCount(sum)}</span>
    },
  }
}
