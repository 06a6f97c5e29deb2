import { useMemo, useState } from 'preact/hooks'
import { naturalSortKey } from '../../http/live/key-order.js'
import type { PeerRow } from '../../http/live/protocol.js'
import { formatBytes, formatCount, formatAge } from '../data/format.js'
import { useFeed, useNow, useSharedState } from '../data/hooks.js'
import { SearchField } from '../components/form.js'
import { List, sortRows, type Column, type Sorting } from '../components/list.js'
import { PeerStateBadge, Text } from '../components/text.js'

/** The sort order of peer states, which puts unhealthy peers first. */
const stateSortOrder = { suspect: 0, dead: 1, alive: 2, left: 3 } as const

/** The list of all peers, with unhealthy peers first by default. */
export function PeerList() {
  const { mirror } = useFeed('peers', 'status')
  const { selectedPeer, selectPeer } = useSharedState()
  const now = useNow()
  const [sorting, setSorting] = useState<Sorting>({ id: 'state', isDescending: false })
  const [text, setText] = useState('')
  const { self } = mirror
  const columns = useMemo(
    (): Column<PeerRow>[] => [
      {
        id: 'state',
        title: 'State',
        cell: ({ state }) => <PeerStateBadge of={state} />,
        sortBy: ({ state }) => stateSortOrder[state],
      },
      {
        id: 'peer',
        title: 'Peer',
        sortBy: ({ key }) => naturalSortKey(key),
        cell: ({ key }) => (
          <span class="tagged">
            <button type="button" class="plain">
              <Text of={key} />
            </button>
            {key === self?.name && <span class="tag">self</span>}
          </span>
        ),
      },
      {
        id: 'phi',
        title: 'φ',
        sortBy: ({ phi }) => phi ?? -1,
        cell: ({ phi }) => <PhiMeter phi={phi} max={self?.phiThreshold} />,
      },
      { id: 'since', title: 'Duration', cell: ({ since }) => formatAge(now - since), sortBy: ({ since }) => -since },
      {
        id: 'keys',
        title: 'Keys',
        cell: ({ keys }) => (keys === null ? '…' : formatCount(keys)),
        sortBy: ({ keys }) => keys ?? -1,
      },
      { id: 'bytes', title: 'Size', cell: (peer) => formatBytes(peer.bytes), sortBy: (peer) => peer.bytes },
      {
        id: 'version',
        title: 'Log version',
        cell: ({ version }) => formatCount(version),
        sortBy: ({ version }) => version,
      },
      { id: 'metadata', title: 'Metadata', cell: ({ metadata }) => <Text of={metadata} className="mono" /> },
    ],
    [self, now],
  )
  const wanted = text.toLowerCase()
  const matching = [...mirror.peers.values()].filter(({ key, state, metadata }) => {
    return wanted === '' || `${key} ${state} ${metadata}`.toLowerCase().includes(wanted)
  })
  const rows = sortRows(matching, columns, sorting, ({ key }) => naturalSortKey(key))
  return (
    <>
      <div class="bar">
        <SearchField
          label="Search peers"
          placeholder="Search name, state or metadata"
          value={text}
          onChange={setText}
        />
        <span class="note">
          {rows.length === mirror.peers.size ? '' : `${rows.length} of `}
          {mirror.peers.size}
        </span>
      </div>
      <List
        label="List of peers"
        className="peers"
        getKey={({ key }) => key}
        empty="No matching peers."
        onSelect={({ key }) => selectPeer(key)}
        {...{ rows, columns, selectedKey: selectedPeer, sorting, onSort: setSorting }}
      />
    </>
  )
}

/** Shows a peer's suspicion level. The bar is full at `max`, the threshold at which the peer is suspected. */
export function PhiMeter({ phi, max = 8 }: { readonly phi: number | null; readonly max?: number | undefined }) {
  if (phi === null)
    return (
      <span class="faint" title="Monitored by other peers">
        –
      </span>
    )
  const level = phi >= max ? 'bad' : phi >= 1 ? 'warn' : 'good'
  return (
    <span class={`phi ${level}`}>
      <span class="meter">
        <span style={{ width: `${Math.min(100, (phi / max) * 100)}%` }} />
      </span>
      {phi.toFixed(1)}
    </span>
  )
}
