import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { activityKinds } from '../http/live/protocol.js'
import { Header, views } from './components/header.js'
import { Text } from './components/text.js'
import type { Feed } from './data/feed.js'
import { SharedContext, useFeedUpdates, useHash } from './data/hooks.js'
import { ClusterView } from './pages/cluster.js'
import { PeerDetails } from './pages/details.js'
import { EventsView, type EventsQuery } from './pages/events.js'
import { QueuesView } from './pages/queues.js'
import { StateView, type StateQuery } from './pages/state.js'
import { WorkView } from './pages/work.js'

/** The root component. When the feed is cleared, it replaces the whole page, so that no component keeps any data. */
export function App({ feed }: { readonly feed: Feed }) {
  useFeedUpdates(feed, ['status'])
  return <Page key={feed.clearCount} feed={feed} />
}

/** A header, the current view, and the details of the selected peer. */
function Page({ feed }: { readonly feed: Feed }) {
  const [hash, query = ''] = useHash().split('?')
  const view = views.find((name) => name === hash) ?? 'cluster'
  const [selectedPeer, selectPeer] = useState<string>()
  const [state, setState] = useState<StateQuery>({ text: '', peer: '' })
  const [events, setEvents] = useState<EventsQuery>({ text: '', kinds: activityKinds })
  const shared = useMemo(() => {
    const showKeys = (peer: string): void => {
      setState({ text: '', peer })
      location.hash = 'state'
    }
    return { feed, selectedPeer, selectPeer, showKeys }
  }, [feed, selectedPeer])
  const filterEvents = (filter: EventsQuery): void => {
    setEvents(filter)
    feed.filter(filter)
  }
  const help = useRef<HTMLDialogElement>(null)
  useKeyboard({ escape: () => selectPeer(undefined), help: () => help.current?.showModal() })
  return (
    <SharedContext.Provider value={shared}>
      <Header view={view} />
      {feed.mirror.self === undefined ? (
        <Placeholder connection={feed.connection} />
      ) : (
        <>
          {view === 'cluster' && <ClusterView />}
          {view === 'state' && <StateView query={state} onChange={setState} />}
          {view === 'events' && <EventsView query={events} onChange={filterEvents} />}
          {view === 'work' && <WorkView />}
          {view === 'queues' && <QueuesView query={new URLSearchParams(query)} />}
          <PeerDetails />
        </>
      )}
      <dialog ref={help} aria-label="Keyboard shortcuts">
        <h2>Keyboard shortcuts</h2>
        <dl>
          <dt>
            <kbd>1</kbd> … <kbd>5</kbd>
          </dt>
          <dd>Go to Cluster, State, Events, Work or Queues (if the peer has a queue)</dd>
          <dt>
            <kbd>/</kbd>
          </dt>
          <dd>Search</dd>
          <dt>
            <kbd>↑</kbd> <kbd>↓</kbd>
          </dt>
          <dd>Select a row</dd>
          <dt>
            <kbd>p</kbd>
          </dt>
          <dd>Pause or resume events</dd>
          <dt>
            <kbd>t</kbd>
          </dt>
          <dd>Switch theme (system, light, dark)</dd>
          <dt>
            <kbd>Esc</kbd>
          </dt>
          <dd>Close</dd>
        </dl>
        <form method="dialog">
          <button type="submit">Close</button>
        </form>
      </dialog>
    </SharedContext.Provider>
  )
}

/** Explains why the page has no data. */
function Placeholder({ connection }: Pick<Feed, 'connection'>) {
  const { status, error, missingTokenReason } = connection
  const problem = missingTokenReason === undefined ? error : `No access: ${missingTokenReason}.`
  const isLocked = status === 'denied' && missingTokenReason === undefined
  return (
    <main>
      {isLocked || problem === undefined ? (
        <p class="empty">
          {isLocked ? 'This dashboard is locked. Enter the access token to unlock it.' : 'Connecting…'}
        </p>
      ) : (
        <p class="lost" role="alert">
          <Text of={problem} />
        </p>
      )}
    </main>
  )
}

/** Installs the global keyboard shortcuts. While an input has focus, only Escape works. */
function useKeyboard({ escape, help }: { readonly escape: () => void; readonly help: () => void }): void {
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent): void => {
      const { key, target, ctrlKey, metaKey, altKey } = event
      const isTyping = target instanceof Element && target.matches('input, textarea, select')
      if (ctrlKey || metaKey || altKey) return
      if (key === 'Escape') {
        if (isTyping) (target as HTMLElement).blur()
        return escape()
      }
      if (isTyping) return
      const view = document.querySelectorAll<HTMLElement>('.top nav a')[Number(key) - 1]
      if (view) view.click()
      else if (key === '/') document.querySelector<HTMLElement>('input.search')?.focus()
      else if (key === 'p') document.querySelector<HTMLElement>('button.pause')?.click()
      else if (key === 't') document.querySelector<HTMLElement>('button.theme')?.click()
      else if (key === '?') help()
      else return
      event.preventDefault()
    }
    addEventListener('keydown', onKeyDown)
    return () => removeEventListener('keydown', onKeyDown)
  }, [escape, help])
}
