import { useEffect, useState } from 'preact/hooks'
import { diagnoseMirror } from '../data/diagnosis.js'
import { formatAge, escapeInvisible } from '../data/format.js'
import { useFeed, useInterval } from '../data/hooks.js'
import { currentTheme, switchToNextTheme } from '../theme.js'
import { Text } from './text.js'
import { TokenControl } from './token-control.js'

export const views = ['cluster', 'state', 'events', 'work', 'queues'] as const

/** The top of the page: the navigation, the state of the connection, and a warning if the data is not current. */
export function Header({ view }: { readonly view: string }) {
  const { mirror, connection } = useFeed('status', 'peers', 'rumours', 'refusals', 'problems', 'queues')
  const [theme, setTheme] = useState(currentTheme())
  const { self } = mirror
  const { status } = connection
  const level = diagnoseMirror(mirror)?.level
  useEffect(() => {
    const sign = status === 'live' && level !== undefined ? { good: '', warn: '▲ ', bad: '✕ ' }[level] : '… '
    document.title = self ? `${sign}${escapeInvisible(self.name)} · ${escapeInvisible(self.cluster)}` : 'telepathine'
  }, [self, level, status])
  return (
    <header class="frame">
      <div class="top">
        <h1>
          <Text of={self?.cluster ?? 'telepathine'} />
          {self && (
            <span class="from">
              {' '}
              seen from <Text of={self.name} />
            </span>
          )}
        </h1>
        {self && (
          <nav aria-label="Views">
            {views
              .filter((name) => name !== 'queues' || mirror.queue !== null)
              .map((name) => (
                <a key={name} href={`#${name}`} aria-current={name === view ? 'page' : undefined}>
                  {name}
                </a>
              ))}
          </nav>
        )}
        <div class="tools">
          <span class={`status is-${status}`} role="status">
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
      </div>
      {self && status !== 'live' && <StaleAlert />}
    </header>
  )
}

function StaleAlert() {
  const { status, freshness } = useFeed('status').connection
  useInterval()
  return (
    <p class="lost">
      <span role="alert">
        {status === 'stale' ? 'No current data from this peer.' : 'Connection to this peer lost.'}
      </span>{' '}
      The data is {formatAge(freshness.ageMs)} old.
    </p>
  )
}
