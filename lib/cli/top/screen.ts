import type { Mirror } from '../../http/live/mirror.js'
import { sampleFields, type ActivityEntry, type Tables } from '../../http/live/protocol.js'
import { formatShortAge } from '../common/output.js'
import { sanitizeText, renderTable, type StyledLine, type TextStyle, type StyledText } from './style.js'

/** Everything needed to render the screen. */
export interface ScreenState {
  readonly mirror: Mirror
  /** Activity entries, oldest first. If undefined, the activity section is hidden. */
  readonly activity: readonly ActivityEntry[] | undefined
  /** The status text at the end of the first line. */
  readonly note: StyledText
  /** Number of peer rows scrolled out of view at the top. */
  readonly scrollOffset: number
}

/**
 * The fraction of the available screen rows that each section gets. It is a minimum for the peers section, if there is
 * room. For the other sections it is a maximum, but never less than `minSectionRows`.
 */
const problemsHeightFraction = 0.3
const peersHeightFraction = 0.4
const servicesHeightFraction = 0.25
const appsHeightFraction = 0.15
const maxSuspicionRows = 3
/** Minimum height of a section: a blank line, the column titles, one row, and the count of hidden rows. */
const minSectionRows = 4
const minActivityRows = 4

/** Renders the screen as lines. If `rows` is Infinity, nothing is truncated. */
export function renderScreen(scene: ScreenState, rows: number): StyledLine[] {
  const { mirror, activity, scrollOffset } = scene
  const head = renderHeader(scene)
  const peers = renderPeers(mirror)
  const services = renderServices(mirror)
  const apps = renderApps(mirror)
  const rumours = renderSuspicions(mirror)
  const problems = renderProblems(mirror)
  if (rows === Infinity) return [...head, ...[problems, peers, services, apps, rumours].flatMap(withLeadingBlankLine)]
  let left = rows - head.length
  const take = (lines: readonly StyledLine[], max: number, from = 0): StyledLine[] => {
    const taken = truncateSection(lines, Math.min(max, left), from)
    left -= taken.length
    return taken
  }
  const reserved = activity === undefined ? 0 : minActivityRows + 1
  const urgent = take(
    withLeadingBlankLine(problems),
    Math.max(minSectionRows, Math.floor((left - reserved) * problemsHeightFraction)),
  )
  const room = left - reserved
  const after = [
    take(withLeadingBlankLine(services), Math.max(minSectionRows, Math.floor(room * servicesHeightFraction))),
    take(withLeadingBlankLine(apps), Math.max(minSectionRows, Math.floor(room * appsHeightFraction))),
    take(withLeadingBlankLine(rumours), maxSuspicionRows + 2),
  ]
  const first = take(
    withLeadingBlankLine(peers),
    Math.max(left - reserved, Math.floor(room * peersHeightFraction)),
    scrollOffset,
  )
  const last = activity === undefined ? [] : renderActivity(activity, left)
  return [...head, ...urgent, ...first, ...after.flat(), ...last].slice(0, rows)
}

function withLeadingBlankLine(lines: readonly StyledLine[]): StyledLine[] {
  return lines.length === 0 ? [] : [[], ...lines]
}

/** Truncates a section to `max` lines, showing the rows starting at index `from` and a count of the hidden rows. */
function truncateSection(lines: readonly StyledLine[], max: number, from: number): StyledLine[] {
  if (max < minSectionRows) return []
  const [blank = [], titles = [], ...rows] = lines
  if (lines.length === 0 || lines.length <= max) return [...lines]
  const shown = max - 3
  const start = Math.min(from, rows.length - shown)
  const rest = `… ${rows.length - shown} more${start > 0 ? `, ${start} of them above` : ''}`
  return [blank, titles, ...rows.slice(start, start + shown), [{ text: rest, look: 'dim' }]]
}

// ---- Header

function renderHeader({ mirror, note }: ScreenState): StyledLine[] {
  const { self, peers, history } = mirror
  const states = [...peers.values()].map(({ state }) => state)
  const count = (state: string): number => states.filter((each) => each === state).length
  const keys = [...peers.values()].reduce((sum, row) => sum + (row.keys ?? 0), 0)
  const bytes = [...peers.values()].reduce((sum, row) => sum + row.bytes, 0)
  const maxPhi = Math.max(0, ...[...peers.values()].map(({ phi }) => phi ?? 0))
  const sample = (field: (typeof sampleFields)[number]): number | null | undefined =>
    history.at(-1)?.[sampleFields.indexOf(field)]
  const rate = (field: (typeof sampleFields)[number]): string => `${formatBytes(sample(field) ?? 0)}/s`
  const lag = (field: (typeof sampleFields)[number]): string => formatMs(sample(field) ?? null)
  const counted = (state: string, look: TextStyle): StyledText => ({
    text: `  ${count(state)} ${state}`,
    look: count(state) > 0 ? look : 'dim',
  })
  return [
    [
      { text: sanitizeText(self?.name ?? ''), look: 'title' },
      { text: `  of cluster ${sanitizeText(self?.cluster ?? '')}  ` },
      note,
    ],
    [
      { text: 'peers', look: 'dim' },
      counted('alive', 'good'),
      counted('suspect', 'warn'),
      counted('dead', 'bad'),
      counted('left', 'usual'),
      { text: `   phi at most ${maxPhi.toFixed(1)}`, look: maxPhi >= 4 ? 'warn' : 'usual' },
      { text: `   ${keys} keys, ${formatBytes(bytes)}` },
    ],
    [
      { text: 'sends', look: 'dim' },
      { text: `  news ${rate('news')}  repair ${rate('repair')}  liveness ${rate('liveness')}  calls ${rate('work')}` },
      { text: `  ${sample('messages') ?? 0} messages/s  ` },
      { text: sparkline(history.map((each) => totalBytesSent(each))), look: 'good' },
    ],
    [
      { text: 'hears', look: 'dim' },
      { text: `  ${sample('arrivals') ?? 0} keys/s, median lag ${lag('lag50')}, p99 ${lag('lag99')}` },
    ],
  ]
}

function totalBytesSent(sample: readonly (number | null)[]): number {
  const fields = ['news', 'repair', 'liveness', 'work'] as const
  return fields.reduce((sum, field) => sum + (sample[sampleFields.indexOf(field)] ?? 0), 0)
}

const sparklineBars = '▁▂▃▄▅▆▇█'
const maxBars = 30

/** Draws the most recent values as bars, scaled to the highest value. */
function sparkline(values: readonly number[]): string {
  const last = values.slice(-maxBars)
  const max = Math.max(1, ...last)
  return last.map((value) => sparklineBars[Math.round((value / max) * (sparklineBars.length - 1))] ?? '').join('')
}

// ---- Tables

const stateStyles: Readonly<Record<Tables['peers']['state'], TextStyle>> = {
  alive: 'good',
  suspect: 'warn',
  dead: 'bad',
  left: 'dim',
}
/** The sort order of peer states, which puts unhealthy peers first. */
const stateOrder: Readonly<Record<Tables['peers']['state'], number>> = { suspect: 0, dead: 1, alive: 2, left: 3 }

function renderPeers({ peers, workers, at, self }: Mirror): StyledLine[] {
  const calls = new Map<string, number>()
  const loads = new Map<string, { load: string; inflight: number }>()
  for (const { peer, calls: rate, load, inflight } of workers.values()) {
    calls.set(peer, (calls.get(peer) ?? 0) + (rate ?? 0))
    loads.set(peer, { load, inflight })
  }
  const sorted = [...peers.values()].sort(
    (a, b) => stateOrder[a.state] - stateOrder[b.state] || compareStrings(a.key, b.key),
  )
  const rows = sorted.map(({ key, state, since, phi, keys, bytes, metadata }) => {
    const served = loads.get(key)
    return [
      { text: `${sanitizeText(key)}${key === self?.name ? ' *' : ''}` },
      { text: state, look: stateStyles[state] },
      { text: formatShortAge(at - since) },
      {
        text: phi === null ? '' : phi.toFixed(1),
        look: phi !== null && phi >= 4 ? ('warn' as const) : ('usual' as const),
      },
      { text: keys === null ? '' : String(keys) },
      { text: formatBytes(bytes) },
      { text: served === undefined ? '' : sanitizeText(served.load) },
      { text: served === undefined ? '' : String(served.inflight) },
      { text: served === undefined ? '' : formatRate(calls.get(key) ?? 0) },
      { text: sanitizeText(metadata), look: 'dim' as const },
    ]
  })
  return renderTable(
    [
      { title: 'PEER' },
      { title: 'STATE' },
      { title: 'FOR', align: 'right' },
      { title: 'PHI', align: 'right' },
      { title: 'KEYS', align: 'right' },
      { title: 'BYTES', align: 'right' },
      { title: 'LOAD', align: 'right' },
      { title: 'BUSY', align: 'right' },
      { title: 'CALLS/S', align: 'right' },
      { title: '' },
    ],
    rows,
  )
}

/** Renders the problems. Each remedy gets its own line, because long lines are truncated. */
function renderProblems({ problems }: Mirror): StyledLine[] {
  if (problems.size === 0) return []
  return [
    [{ text: 'PROBLEMS', look: 'dim' }],
    ...[...problems.values()].flatMap(({ peer, cause, remedy }): StyledLine[] => [
      [{ text: `${sanitizeText(peer)}  ` }, { text: sanitizeText(cause), look: 'warn' }],
      [{ text: `  ${sanitizeText(remedy)}`, look: 'dim' }],
    ]),
  ]
}

/** Renders one row per service, aggregating the metrics of its workers. */
function renderServices({ workers }: Mirror): StyledLine[] {
  const services = groupByService(workers.values())
  if (services.size === 0) return []
  const rows = [...services]
    .sort(([a], [b]) => compareStrings(a, b))
    .map(([service, of]) => {
      const sum = (field: 'running' | 'waiting' | 'concurrency' | 'calls' | 'errors' | 'refused'): number =>
        of.reduce((total, row) => total + (row[field] ?? 0), 0)
      const worst = (field: 'p50' | 'p99'): string => {
        const known = of.flatMap((row) => row[field] ?? [])
        return known.length === 0 ? '' : formatMs(Math.max(...known))
      }
      const [errors, refused] = [sum('errors'), sum('refused')]
      return [
        { text: sanitizeText(service) },
        { text: String(of.length) },
        { text: String(sum('running')) },
        { text: String(sum('waiting')), look: sum('waiting') > 0 ? ('warn' as const) : ('usual' as const) },
        { text: String(sum('concurrency')) },
        { text: formatRate(sum('calls')) },
        { text: formatRate(errors), look: errors > 0 ? ('bad' as const) : ('usual' as const) },
        { text: formatRate(refused), look: refused > 0 ? ('warn' as const) : ('usual' as const) },
        { text: worst('p50') },
        { text: worst('p99') },
      ]
    })
  const right = (title: string) => ({ title, align: 'right' as const })
  return renderTable(
    [
      { title: 'SERVICE' },
      ...['WORKERS', 'RUN', 'WAIT', 'SLOTS', 'CALLS/S', 'ERRORS/S', 'REFUSED/S', 'P50', 'P99'].map(right),
    ],
    rows,
  )
}

function groupByService(rows: Iterable<Tables['workers']>): Map<string, Tables['workers'][]> {
  const found = new Map<string, Tables['workers'][]>()
  for (const row of rows) {
    const known = found.get(row.service)
    if (known) known.push(row)
    else found.set(row.service, [row])
  }
  return found
}

const appStyles: Readonly<Record<string, TextStyle>> = { running: 'good', waiting: 'warn', failed: 'bad' }

function renderApps({ apps }: Mirror): StyledLine[] {
  if (apps.size === 0) return []
  const rank = (state: string): number => (state === 'failed' ? 0 : state === 'waiting' ? 1 : 2)
  const sorted = [...apps.values()].sort((a, b) => rank(a.state) - rank(b.state) || compareStrings(a.key, b.key))
  return renderTable(
    [{ title: 'APP' }, { title: 'PEER' }, { title: 'STATE' }, { title: '' }],
    sorted.map((row) => [
      { text: sanitizeText(row.app) },
      { text: sanitizeText(row.peer) },
      { text: sanitizeText(row.state), look: appStyles[row.state] ?? 'usual' },
      { text: sanitizeText(row.error), look: 'bad' },
    ]),
  )
}

function renderSuspicions({ rumours, at }: Mirror): StyledLine[] {
  const standing = [...rumours.values()].filter(({ stands, verdict }) => stands && verdict !== 'alive')
  if (standing.length === 0) return []
  return renderTable(
    [{ title: 'WHO' }, { title: 'SAYS' }, { title: 'OF' }, { title: 'AGO', align: 'right' }],
    standing.map((row) => [
      { text: sanitizeText(row.by) },
      { text: row.verdict, look: row.verdict === 'dead' ? 'bad' : 'warn' },
      { text: sanitizeText(row.about) },
      { text: formatShortAge(at - row.at) },
    ]),
  )
}

const activityStyles: Readonly<Record<string, TextStyle>> = {
  peer: 'title',
  rumour: 'warn',
  rejected: 'bad',
  missed: 'bad',
}

/** Renders the latest activity, with the newest entry at the bottom. */
function renderActivity(activity: readonly ActivityEntry[], rows: number): StyledLine[] {
  if (rows < 2) return []
  const last = activity.slice(-Math.max(0, rows - 2))
  return [
    [],
    [{ text: 'HAPPENS', look: 'dim' }],
    ...last.map(({ at, kind, peer, name, text }) => [
      { text: `${formatTime(at)}  `, look: 'dim' as const },
      { text: `${kind.padEnd(8)}  `, look: activityStyles[kind] ?? 'usual' },
      { text: `${sanitizeText(peer)}  ` },
      { text: sanitizeText(name), look: 'title' as const },
      { text: `  ${sanitizeText(text)}` },
    ]),
  ]
}

// ---- Number formatting

/** Formats a size in bytes, such as `812 B` or `1.2 kB`. */
export function formatBytes(bytes: number): string {
  const units = ['B', 'kB', 'MB', 'GB', 'TB']
  let value = bytes
  let unit = 0
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= 1_000
  return `${unit === 0 ? Math.round(value) : value.toFixed(value < 99.95 ? 1 : 0)} ${units[unit]}`
}

function formatMs(ms: number | null): string {
  if (ms === null) return '-'
  if (ms >= 999.5) return `${(ms / 1_000).toFixed(1)} s`
  return `${ms >= 10 ? Math.round(ms) : ms.toFixed(1)} ms`
}

function formatRate(rate: number): string {
  return rate >= 100 || rate === 0 ? String(Math.round(rate)) : rate.toFixed(1)
}

function formatTime(at: number): string {
  return new Date(at).toTimeString().slice(0, 8)
}

function compareStrings(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0
}
