import { useEffect, useMemo, useState } from 'preact/hooks'
import type { KeyRow } from '../../http/live/protocol.js'
import { keyId } from '../data/feed.js'
import { Field, ActionForm, useWriteAccess } from '../components/form.js'
import {
  compareNames,
  formatBytes,
  formatCount,
  naturalSortKey,
  formatAge,
  escapeInvisible,
  escapeInvisibleLines,
} from '../data/format.js'
import { useFeed, useNow, useSharedState } from '../data/hooks.js'
import { List, sortRows, type Column, type Sorting } from '../components/list.js'
import { buildPath, request, parseInput } from '../data/request.js'
import { Panel, Text } from '../components/text.js'

/** The search in the State view. It is preserved while another view is open. */
export interface StateQuery {
  readonly text: string
  /** The owner to search: a peer, a shared data structure (see `SharedRow`), or an empty string for all. */
  readonly peer: string
}

/** How long to wait after the last keystroke before searching. */
const debounceMs = 150

/** The State view, which shows the keys of all peers and shared data structures. */
export function StateView({
  query,
  onChange,
}: {
  readonly query: StateQuery
  readonly onChange: (query: StateQuery) => void
}) {
  const feed = useFeed('keys', 'peers', 'shared', 'status')
  const now = useNow()
  const [sorting, setSorting] = useState<Sorting>({ id: 'key', isDescending: false })
  const [chosen, setChosen] = useState<string>()
  const { text, peer } = query
  useEffect(() => {
    const timer = setTimeout(() => feed.search({ text, ...(peer !== '' && { peer }) }), debounceMs)
    return () => clearTimeout(timer)
  }, [feed, text, peer])
  useEffect(() => () => feed.search(null), [feed])
  const columns = useMemo(
    (): Column<KeyRow>[] => [
      {
        id: 'key',
        title: 'Key',
        sortBy: ({ key }) => naturalSortKey(key),
        cell: ({ key }) => (
          <button type="button" class="plain">
            <Text of={key} className="mono" />
          </button>
        ),
      },
      { id: 'value', title: 'Value', cell: (row) => <Text of={row.text} className="mono" /> },
      { id: 'peer', title: 'Owner', cell: (row) => <Text of={row.peer} />, sortBy: (row) => naturalSortKey(row.peer) },
      {
        id: 'version',
        title: 'Version',
        sortBy: ({ version }) => version,
        cell: (row) => (isSharedOwner(row.peer) ? '' : formatCount(row.version)),
      },
      {
        id: 'bytes',
        title: 'Size',
        cell: (row) => (row.bytes === 0 ? '' : formatBytes(row.bytes)),
        sortBy: (row) => row.bytes,
      },
      {
        id: 'ends',
        title: 'TTL',
        sortBy: ({ expiresAt }) => expiresAt ?? Infinity,
        cell: ({ expiresAt, bytes: size }) =>
          expiresAt !== null ? formatAge(expiresAt - now) : size > 0 && <span class="faint">none</span>,
      },
    ],
    [now],
  )
  const rows = sortRows(feed.keys.values(), columns, sorting, (each) => naturalSortKey(keyId(each)))
  const row = chosen === undefined ? undefined : feed.keys.get(chosen)
  const peers = [...feed.mirror.peers.keys()].sort(compareNames)
  const shared = [...feed.mirror.shared.values()]
  const isKnown = peer === '' || feed.mirror.peers.has(peer) || feed.mirror.shared.has(peer)
  const { matchCount } = feed
  return (
    <main class="single">
      <Panel title="State" note={matchCount === undefined ? 'searching…' : formatMatchCount(rows.length, matchCount)}>
        <div class="bar">
          <input
            type="search"
            class="search"
            placeholder="Search keys"
            aria-label="Search keys"
            value={text}
            onInput={({ currentTarget }) => onChange({ ...query, text: currentTarget.value })}
          />
          <select
            aria-label="Owner"
            value={peer}
            onChange={({ currentTarget }) => onChange({ ...query, peer: currentTarget.value })}
          >
            <option value="">All keys</option>
            {!isKnown && <option value={peer}>{escapeInvisible(peer)}</option>}
            {shared.length > 0 && (
              <optgroup label="Shared">
                {shared.map(({ key, size }) => (
                  <option key={key} value={key}>{`${escapeInvisible(key)} (${formatCount(size)})`}</option>
                ))}
              </optgroup>
            )}
            <optgroup label="Peers">
              {peers.map((name) => (
                <option key={name} value={name}>
                  {escapeInvisible(name)}
                </option>
              ))}
            </optgroup>
          </select>
        </div>
        <div class="split">
          <List
            label="Matching keys"
            className="keys"
            rows={rows}
            getKey={keyId}
            selectedKey={chosen}
            onSelect={(each) => setChosen(keyId(each))}
            empty="No matching keys."
            {...{ columns, sorting, onSort: setSorting }}
          />
          {row && <KeyDetails key={chosen} row={row} close={() => setChosen(undefined)} />}
        </div>
        <SetKeyForm key={parseMapName(peer)} map={parseMapName(peer)} />
      </Panel>
    </main>
  )
}

function formatMatchCount(shown: number, found: number): string {
  return found > shown ? `${formatCount(shown)} of ${formatCount(found)}` : formatCount(shown)
}

/** Shows the selected key with its full value. */
function KeyDetails({ row, close }: { readonly row: KeyRow; readonly close: () => void }) {
  const { feed } = useSharedState()
  const { mayWrite } = useWriteAccess()
  const [response, setResponse] = useState<string>()
  const { peer, key, version, text } = row
  const map = parseMapName(peer)
  const path = valuePath(row)
  const query = isSharedOwner(peer) ? '' : `?peer=${encodeURIComponent(peer)}`
  useEffect(() => {
    let isCurrent = true
    void request(feed, 'GET', path + query).then((received) => {
      if (isCurrent) setResponse(received.text)
    })
    return () => {
      isCurrent = false
    }
  }, [feed, path, query, version, text])
  const isOwn = map !== undefined || peer === feed.mirror.self?.name
  const { value, by } = response === undefined ? { value: '…' } : parseValueResponse(response, row)
  return (
    <aside class="value" aria-label="Selected key">
      <header>
        <h2>
          <Text of={key} className="mono" />
        </h2>
        <button type="button" onClick={close} aria-label="Close">
          ✕
        </button>
      </header>
      <p class="faint">
        {!isSharedOwner(peer) && (
          <>
            set by <Text of={peer} />, version {formatCount(version)}, {formatBytes(row.bytes)}
          </>
        )}
        {isSharedOwner(peer) && <Text of={peer} />}
        {by !== undefined && (
          <>
            , set by <Text of={by} />, {formatBytes(row.bytes)}
          </>
        )}
      </p>
      <pre tabIndex={0} aria-label="Value">
        {escapeInvisibleLines(value)}
      </pre>
      {isOwn && (
        <ActionForm label="Delete" act={() => request(feed, 'DELETE', path)}>
          {null}
        </ActionForm>
      )}
      {!isOwn && !isSharedOwner(peer) && mayWrite && (
        <p class="faint">
          Only <Text of={peer} /> can change this key.
        </p>
      )}
    </aside>
  )
}

/** Returns the map's name if a key's owner is a shared map (`map <name>`), or undefined otherwise. */
function parseMapName(owner: string): string | undefined {
  return owner.startsWith('map ') ? owner.slice(4) : undefined
}

/** Whether a key's owner is a shared map, a presence list or the counters, rather than a peer. */
function isSharedOwner(owner: string): boolean {
  return owner === 'counters' || /^(map|presence) /.test(owner)
}

/** Returns the HTTP path from which to fetch a row's value: its key, its presence list, or all counters. */
function valuePath({ peer, key }: KeyRow): string {
  const map = parseMapName(peer)
  if (map !== undefined) return buildPath('maps', map, key)
  if (!isSharedOwner(peer)) return buildPath('state', key)
  return peer === 'counters' ? buildPath('counters') : buildPath('presence', peer.slice('presence '.length))
}

/** A form that sets a key in a shared map or, without `map`, on the peer that serves the page. */
function SetKeyForm({ map }: { readonly map: string | undefined }) {
  const { feed } = useSharedState()
  return (
    <ActionForm
      label="Set"
      act={(field) => {
        const seconds = Number(field('ttl'))
        const expires = seconds > 0 ? `?expiresAt=${Math.round(feed.now() + seconds * 1_000)}` : ''
        const path = map === undefined ? buildPath('state', field('key')) : buildPath('maps', map, field('key'))
        return request(feed, 'PUT', `${path}${expires}`, parseInput(field('value')))
      }}
    >
      <Field name="key" label={map === undefined ? 'key on this peer' : `key in map ${escapeInvisible(map)}`} />
      <Field name="value" label="value: JSON or text" wide />
      <Field name="ttl" label="TTL seconds (optional)" />
    </ActionForm>
  )
}

/** Extracts a row's value from the response to a request for {@link valuePath}. */
function parseValueResponse(
  text: string,
  { peer, key }: KeyRow,
): { readonly value: string; readonly by?: string | undefined } {
  try {
    const response = JSON.parse(text) as {
      value: unknown
      by?: string
      names?: Record<string, unknown>
      counters?: { name: string; value: number }[]
    }
    const { counters = [], names = {} } = response
    if (peer === 'counters') return { value: formatValue(counters.find(({ name }) => name === key)?.value) }
    if (isSharedOwner(peer) && parseMapName(peer) === undefined) return { value: formatValue(names[key]) }
    return { value: formatValue(response.value), by: response.by }
  } catch {
    return { value: text }
  }
}

/** Formats a value for display. */
function formatValue(value: unknown): string {
  return typeof value === 'string' ? value : (JSON.stringify(value, undefined, 2) ?? 'not found')
}
