import { useEffect, useMemo, useState } from 'preact/hooks'
import type { KeyRow } from '../../http/live/protocol.js'
import { keyId } from '../data/feed.js'
import { Field, Form, useWriteAccess } from '../parts/form.js'
import { byName, bytes, count, sortable, span, visible, visibleLines } from '../data/format.js'
import { useFeed, useNow, useShared } from '../data/hooks.js'
import { List, sorted, type Column, type Sorting } from '../parts/list.js'
import { pathOf, request, valueOf } from '../data/request.js'
import { Panel, Text } from '../parts/text.js'

/** The search of the state view. The page keeps it while another view is open. */
export interface StateQuery {
  readonly text: string
  /** A peer, or something shared; see `SharedRow`. Empty: all. */
  readonly peer: string
}

/** Time without typing before a search begins. */
const typingMs = 150

/** The view `state`: the keys of all peers, and what they share. */
export function StateView({
  query,
  change,
}: {
  readonly query: StateQuery
  readonly change: (query: StateQuery) => void
}) {
  const feed = useFeed('keys', 'peers', 'shared', 'status')
  const now = useNow()
  const [sorting, setSorting] = useState<Sorting>({ id: 'key', isDown: false })
  const [chosen, setChosen] = useState<string>()
  const { text, peer } = query
  useEffect(() => {
    const timer = setTimeout(() => feed.search({ text, ...(peer !== '' && { peer }) }), typingMs)
    return () => clearTimeout(timer)
  }, [feed, text, peer])
  useEffect(() => () => feed.search(null), [feed])
  const columns = useMemo(
    (): Column<KeyRow>[] => [
      {
        id: 'key',
        title: 'Key',
        by: ({ key }) => sortable(key),
        cell: ({ key }) => (
          <button type="button" class="plain">
            <Text of={key} className="mono" />
          </button>
        ),
      },
      { id: 'value', title: 'Value', cell: (row) => <Text of={row.text} className="mono" /> },
      { id: 'peer', title: 'Owner', cell: (row) => <Text of={row.peer} />, by: (row) => sortable(row.peer) },
      {
        id: 'version',
        title: 'Version',
        by: ({ version }) => version,
        cell: (row) => (isShared(row.peer) ? '' : count(row.version)),
      },
      { id: 'bytes', title: 'Size', cell: (row) => (row.bytes === 0 ? '' : bytes(row.bytes)), by: (row) => row.bytes },
      {
        id: 'ends',
        title: 'TTL',
        by: ({ expiresAt }) => expiresAt ?? Infinity,
        cell: ({ expiresAt, bytes: size }) =>
          expiresAt !== null ? span(expiresAt - now) : size > 0 && <span class="faint">none</span>,
      },
    ],
    [now],
  )
  const rows = sorted(feed.keys.values(), columns, sorting, (each) => sortable(keyId(each)))
  const row = chosen === undefined ? undefined : feed.keys.get(chosen)
  const peers = [...feed.mirror.peers.keys()].sort(byName)
  const shared = [...feed.mirror.shared.values()]
  const isKnown = peer === '' || feed.mirror.peers.has(peer) || feed.mirror.shared.has(peer)
  const { found } = feed
  return (
    <main class="single">
      <Panel title="State" note={found === undefined ? 'searching…' : shownOf(rows.length, found)}>
        <div class="bar">
          <input
            type="search"
            class="search"
            placeholder="Search keys"
            aria-label="Search keys"
            value={text}
            onInput={({ currentTarget }) => change({ ...query, text: currentTarget.value })}
          />
          <select
            aria-label="Owner"
            value={peer}
            onChange={({ currentTarget }) => change({ ...query, peer: currentTarget.value })}
          >
            <option value="">All keys</option>
            {!isKnown && <option value={peer}>{visible(peer)}</option>}
            {shared.length > 0 && (
              <optgroup label="Shared">
                {shared.map(({ key, size }) => (
                  <option key={key} value={key}>{`${visible(key)} (${count(size)})`}</option>
                ))}
              </optgroup>
            )}
            <optgroup label="Peers">
              {peers.map((name) => (
                <option key={name} value={name}>
                  {visible(name)}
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
            keyOf={keyId}
            chosen={chosen}
            onChoose={(each) => setChosen(keyId(each))}
            empty="No matching keys."
            {...{ columns, sorting, onSort: setSorting }}
          />
          {row && <KeyDetails key={chosen} row={row} close={() => setChosen(undefined)} />}
        </div>
        <SetForm key={mapOf(peer)} map={mapOf(peer)} />
      </Panel>
    </main>
  )
}

function shownOf(shown: number, found: number): string {
  return found > shown ? `${count(shown)} of ${count(found)}` : count(shown)
}

/** The selected key with its whole value. */
function KeyDetails({ row, close }: { readonly row: KeyRow; readonly close: () => void }) {
  const { feed } = useShared()
  const { mayWrite } = useWriteAccess()
  const [answer, setAnswer] = useState<string>()
  const { peer, key, version, text } = row
  const map = mapOf(peer)
  const path = pathTo(row)
  const query = isShared(peer) ? '' : `?peer=${encodeURIComponent(peer)}`
  useEffect(() => {
    let isCurrent = true
    void request(feed, 'GET', path + query).then((received) => {
      if (isCurrent) setAnswer(received.text)
    })
    return () => {
      isCurrent = false
    }
  }, [feed, path, query, version, text])
  const isOwn = map !== undefined || peer === feed.mirror.self?.name
  const { value, by } = answer === undefined ? { value: '…' } : readAnswer(answer, row)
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
        {!isShared(peer) && (
          <>
            set by <Text of={peer} />, version {count(version)}, {bytes(row.bytes)}
          </>
        )}
        {isShared(peer) && <Text of={peer} />}
        {by !== undefined && (
          <>
            , set by <Text of={by} />, {bytes(row.bytes)}
          </>
        )}
      </p>
      <pre tabIndex={0} aria-label="Value">
        {visibleLines(value)}
      </pre>
      {isOwn && (
        <Form label="Delete" act={() => request(feed, 'DELETE', path)}>
          {null}
        </Form>
      )}
      {!isOwn && !isShared(peer) && mayWrite && (
        <p class="faint">
          Only <Text of={peer} /> can change this key.
        </p>
      )}
    </aside>
  )
}

/** The name of a shared map, if it owns the key. */
function mapOf(owner: string): string | undefined {
  return owner.startsWith('map ') ? owner.slice(4) : undefined
}

/** Whether an owner is no peer. */
function isShared(owner: string): boolean {
  return owner === 'counters' || /^(map|presence) /.test(owner)
}

/** The path of a key, a presence list, or the counters. */
function pathTo({ peer, key }: KeyRow): string {
  const map = mapOf(peer)
  if (map !== undefined) return pathOf('maps', map, key)
  if (!isShared(peer)) return pathOf('state', key)
  return peer === 'counters' ? pathOf('counters') : pathOf('presence', peer.slice('presence '.length))
}

/** Sets a key of a shared map, or of the peer that serves the page. */
function SetForm({ map }: { readonly map: string | undefined }) {
  const { feed } = useShared()
  return (
    <Form
      label="Set"
      act={(field) => {
        const seconds = Number(field('ttl'))
        const expires = seconds > 0 ? `?expiresAt=${Math.round(feed.now() + seconds * 1_000)}` : ''
        const path = map === undefined ? pathOf('state', field('key')) : pathOf('maps', map, field('key'))
        return request(feed, 'PUT', `${path}${expires}`, valueOf(field('value')))
      }}
    >
      <Field name="key" label={map === undefined ? 'key on this peer' : `key in map ${visible(map)}`} />
      <Field name="value" label="value: JSON or text" wide />
      <Field name="ttl" label="TTL seconds (optional)" />
    </Form>
  )
}

/** Reads the value of a row from the answer to a request for {@link pathTo}. */
function readAnswer(text: string, { peer, key }: KeyRow): { readonly value: string; readonly by?: string | undefined } {
  try {
    const answer = JSON.parse(text) as {
      value: unknown
      by?: string
      names?: Record<string, unknown>
      counters?: { name: string; value: number }[]
    }
    const { counters = [], names = {} } = answer
    if (peer === 'counters') return { value: pretty(counters.find(({ name }) => name === key)?.value) }
    if (isShared(peer) && mapOf(peer) === undefined) return { value: pretty(names[key]) }
    return { value: pretty(answer.value), by: answer.by }
  } catch {
    return { value: text }
  }
}

/** Formats a value for reading. */
function pretty(value: unknown): string {
  return typeof value === 'string' ? value : (JSON.stringify(value, undefined, 2) ?? 'not found')
}
