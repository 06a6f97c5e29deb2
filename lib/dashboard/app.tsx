import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { activityKinds } from '../http/live/protocol.js'
import { ClusterView } from './pages/cluster.js'
import { PeerDetails } from './pages/details.js'
import { diagnoseMirror } from './data/diagnosis.js'
import { EventsView, type EventsQuery } from './pages/events.js'
import type { Feed } from './data/feed.js'
import { TokenControl } from './components/form.js'
import { formatAge, escapeInvisible } from './data/format.js'
import { QueuesView } from './pages/queues.js'
import { SharedContext, useFeed, useHash, useNow } from './data/hooks.js'
import { StateView, type StateQuery } from './pages/state.js'
import { Text } from './components/text.js'
import { currentTheme, switchToNextTheme } from './theme.js'
import { WorkView } from './pages/work.js'

const views = ['cluster', 'state', 'events', 'work', 'queues'] as const

/** The root component: a header, the current view, and the details of the selected peer. */
export function App({ feed }: { readonly feed: Feed }) {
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
  const help = useRef<HTMLDialogElement>(null)
  useKeyboard({ escape: () => selectPeer(undefined), help: () => help.current?.showModal() })
  return (
    <SharedContext.Provider value={shared}>
      <Header view={view} />
      <ConnectionAlert />
      {view === 'cluster' && <ClusterView />}
      {view === 'state' && <StateView query={state} onChange={setState} />}
      {view === 'events' && <EventsView query={events} onChange={setEvents} />}
      {view === 'work' && <WorkView />}
      {view === 'queues' && <QueuesView query={new URLSearchParams(query)} />}
      <PeerDetails />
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

function Header({ view }: { readonly view: string }) {
  const { mirror, status } = useFeed('status', 'peers', 'rumours', 'refusals', 'problems', 'queues')
  const [theme, setTheme] = useState(currentTheme())
  const { self } = mirror
  const level = diagnoseMirror(mirror)?.level
  useEffect(() => {
    const sign = status === 'live' && level !== undefined ? { good: '', warn: '▲ ', bad: '✕ ' }[level] : '… '
    document.title = self ? `${sign}${escapeInvisible(self.name)} · ${escapeInvisible(self.cluster)}` : 'telepathine'
  }, [self, level, status])
  return (
    <header class="top">
      <h1>
        <Text of={self?.cluster ?? 'telepathine'} />
        {self && (
          <span class="from">
            {' '}
            seen from <Text of={self.name} />
          </span>
        )}
      </h1>
      <nav aria-label="Views">
        {views
          .filter((name) => name !== 'queues' || mirror.queue !== null)
          .map((name) => (
            <a key={name} href={`#${name}`} aria-current={name === view ? 'page' : undefined}>
              {name}
            </a>
          ))}
      </nav>
      <div class="tools">
        <span class={`status ${status}`} role="status">
          {status === 'denied' ? 'locked' : status}
        </span>
        <TokenControl />
        <button
          type="button"
          class="theme"
          onClick={() => setTheme(switchToNextTheme())}
          aria-label={`Theme: ${theme}`}
          title="Switch theme (t)"
        >
          {{ auto: '◐', light: '○', dark: '●' }[theme]}
        </button>
      </div>
    </header>
  )
}

/** Explains why the page has no current data. */
function ConnectionAlert() {
  const { status, receivedAt, connectionError, missingTokenReason } = useFeed('status')
  useNow()
  const lost =
    receivedAt === 0
      ? connectionError
      : `Connection to this peer lost. The data is ${formatAge(performance.now() - receivedAt)} old.`
  const text = status === 'lost' ? lost : missingTokenReason && `No access: ${missingTokenReason}.`
  return text === undefined ? null : (
    <p class="lost" role="alert">
      {text}
    </p>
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
      const view = document.querySelectorAll<HTMLElement>('nav a')[Number(key) - 1]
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
