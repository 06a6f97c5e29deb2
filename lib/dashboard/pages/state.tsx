import { useLayoutEffect, useState } from 'preact/hooks'
import { isSharedOwner } from '../../http/live/key-order.js'
import { type KeyRow, keySortColumns } from '../../http/live/protocol.js'
import { Action, Field, SearchField } from '../components/form.js'
import { List, type Column, type Sorting } from '../components/list.js'
import { Panel, Text } from '../components/text.js'
import { compareNames, formatBytes, formatCount, formatAge, escapeInvisible } from '../data/format.js'
import { useFeed, useNow } from '../data/hooks.js'
import { requireText } from '../data/input.js'
import { keyId } from '../data/key-results.js'
import { describePlace, explainReadOnly, type KeyName, parseMapName, setKey } from '../data/key-writes.js'
import { KeyDetails } from './key-details.js'

/** The search in the State view. It is preserved while another view is open. */
export interface StateQuery {
  readonly text: string
  /** The owner to search: a peer, a shared data structure (see `SharedRow`), or an empty string for all. */
  readonly peer: string
}

/** The State view, which shows the keys of all peers and shared data structures. */
export function StateView({
  query,
  onChange,
}: {
  readonly query: StateQuery
  readonly onChange: (query: StateQuery) => void
}) {
  const feed = useFeed('keys', 'status')
  const now = useNow()
  const [sorting, setSorting] = useState<Sorting>({ id: 'key', isDescending: false })
  const [chosen, setChosen] = useState<KeyName>()
  const { text, peer } = query
  useLayoutEffect(() => {
    const sort = keySortColumns.find((column) => column === sorting.id) ?? 'key'
    feed.search({ text, ...(peer !== '' && { peer }), sort, descending: sorting.isDescending })
  }, [feed, text, peer, sorting])
  useLayoutEffect(() => () => feed.search(null), [feed])
  useLayoutEffect(() => setChosen(undefined), [peer])
  const { rows, count } = feed.keys
  const row = rows.find((each) => each.peer === chosen?.peer && each.key === chosen.key)
  return (
    <main class="single">
      <Panel title="State" note={count === undefined ? 'searching…' : formatMatchCount(rows.length, count)}>
        <div class="bar">
          <SearchField label="Search keys" value={text} onChange={(typed) => onChange({ peer, text: typed })} />
          <OwnerSelect owner={peer} onChange={(owner) => onChange({ text, peer: owner })} />
        </div>
        <div class="split">
          <List
            label="Matching keys"
            className="keys"
            columns={buildColumns(now)}
            getKey={keyId}
            selectedKey={chosen && keyId(chosen)}
            onSelect={setChosen}
            empty={count === undefined ? '' : 'No matching keys.'}
            {...{ rows, sorting, onSort: setSorting }}
          />
          {chosen && <KeyDetails key={keyId(chosen)} name={chosen} row={row} close={() => setChosen(undefined)} />}
        </div>
        <SetKeyForm owner={chosen?.peer ?? peer} openKey={chosen?.key} />
      </Panel>
    </main>
  )
}

function formatMatchCount(shown: number, found: number): string {
  return found > shown ? `first ${formatCount(shown)} of ${formatCount(found)}` : formatCount(shown)
}

/** The peer sorts the rows, so a sortable column's ID is one of `keySortColumns`. */
function buildColumns(now: number): Column<KeyRow>[] {
  return [
    {
      id: 'key',
      title: 'Key',
      sortBy: 'remote',
      cell: ({ key }) => (
        <button type="button" class="plain">
          <Text of={key} className="mono" />
        </button>
      ),
    },
    { id: 'value', title: 'Value', cell: (row) => <Text of={row.text} className="mono" /> },
    { id: 'peer', title: 'Owner', sortBy: 'remote', cell: (row) => <Text of={row.peer} /> },
    {
      id: 'version',
      title: 'Version',
      sortBy: 'remote',
      cell: (row) => !isSharedOwner(row.peer) && formatCount(row.version),
    },
    { id: 'bytes', title: 'Size', sortBy: 'remote', cell: ({ bytes }) => bytes > 0 && formatBytes(bytes) },
    {
      id: 'expiresAt',
      title: 'TTL',
      sortBy: 'remote',
      cell: ({ expiresAt, bytes }) =>
        expiresAt !== null ? formatAge(expiresAt - now) : bytes > 0 && <span class="faint">none</span>,
    },
  ]
}

function OwnerSelect({ owner, onChange }: { readonly owner: string; readonly onChange: (owner: string) => void }) {
  const { peers, shared } = useFeed('peers', 'shared').mirror
  return (
    <select aria-label="Owner" value={owner} onChange={({ currentTarget }) => onChange(currentTarget.value)}>
      <option value="">All keys</option>
      {owner !== '' && !peers.has(owner) && !shared.has(owner) && (
        <option value={owner}>{escapeInvisible(owner)}</option>
      )}
      {shared.size > 0 && (
        <optgroup label="Shared">
          {[...shared.values()].map(({ key, size }) => (
            <option key={key} value={key}>{`${escapeInvisible(key)} (${formatCount(size)})`}</option>
          ))}
        </optgroup>
      )}
      <optgroup label="Peers">
        {[...peers.keys()].sort(compareNames).map((name) => (
          <option key={name} value={name}>
            {escapeInvisible(name)}
          </option>
        ))}
      </optgroup>
    </select>
  )
}

/**
 * A form that sets a key in a shared map if `owner` is one, and otherwise on the peer that serves the page.
 *
 * @param props.owner the owner of the open key or, if none is open, the one selected in the search
 */
function SetKeyForm({ owner, openKey }: { readonly owner: string; readonly openKey: string | undefined }) {
  const feed = useFeed('status')
  const isMap = parseMapName(owner) !== undefined
  const target = isMap ? owner : (feed.mirror.self?.name ?? '')
  const set = (field: (name: string) => string): Promise<string> => {
    const key = requireText(field('key'), 'a key')
    // The user means the open key, which a key of the same name on this peer wouldn't change.
    const reason = key === openKey ? explainReadOnly(feed, owner) : undefined
    if (reason !== undefined) throw new Error(`${reason} Close it to set a key of the same name on this peer.`)
    return setKey(feed, { peer: target, key }, field('value'), field('ttl'))
  }
  return (
    <Action label="Set" act={set}>
      <Text of={`Set a key ${describePlace(target)}:`} className="target" />
      <Field name="key" label={isMap ? `key in ${escapeInvisible(owner)}` : 'key on this peer'} />
      <Field name="value" label="value: JSON or text" wide />
      <Field name="ttl" label="TTL seconds (optional)" />
    </Action>
  )
}
