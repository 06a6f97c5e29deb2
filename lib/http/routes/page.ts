import type { IncomingMessage } from 'node:http'
import type { MemberView } from '../member-view.js'
import { Dashboard } from '../dashboard.js'
import { HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import type { Route } from '../routes.js'

/** The dependencies of {@link pageRoutes}. */
export interface PageDeps {
  readonly members: MemberView
  /** Returns the names of the worker apps that have a process on this peer. */
  readonly processes: () => readonly string[]
  /** Returns the current Unix time in ms. */
  readonly now: () => number
  /** Throws if the request doesn't have read access. */
  readonly checkRead: (request: IncomingMessage) => void
}

/**
 * Routes for the dashboard and for the plain status page, which lists peers and processes. Clients that accept
 * `text/html`, such as browsers, get the dashboard. Loading the dashboard needs no authorization, because its files
 * contain no cluster data and its data requests are authorized separately.
 */
export function pageRoutes({ members, processes, now, checkRead }: PageDeps): Route[] {
  let dashboard: Promise<Dashboard | undefined> | undefined
  const load = async (): Promise<Dashboard | undefined> => {
    const loaded = await (dashboard ??= Dashboard.load())
    // Retry on the next request, because the dashboard may have been built by then.
    if (!loaded) dashboard = undefined
    return loaded
  }
  const sendPlainPage = (exchange: Exchange, hint = ''): void => {
    checkRead(exchange.request)
    const { notReady } = members
    const hints = notReady === undefined ? hint : `<p>Not ready: ${escapeHTML(notReady.reason)}</p>\n${hint}`
    const text = renderPlainPage(members, processes(), now(), hints, exchange.root)
    exchange.send(200, 'text/html; charset=utf-8', text, { vary: 'accept' })
  }
  return [
    {
      method: 'GET',
      path: '/',
      writes: false,
      ignores: ['query', 'headers'],
      open: true,
      summary: 'Serves the dashboard to clients that accept text/html. Otherwise the same as /plain.',
      responses: { 200: { type: 'text/html', schema: { type: 'string' } } },
      handler: async (exchange) => {
        if (!exchange.accepts('text/html')) return sendPlainPage(exchange)
        const loaded = await load()
        if (loaded) loaded.sendHTML(exchange)
        else sendPlainPage(exchange, '<p>The dashboard has not been built. To build it: npm run build</p>\n')
      },
    },
    {
      method: 'GET',
      path: '/plain',
      writes: false,
      ignores: ['query', 'headers'],
      summary: "Serves a plain page with the state of all peers and this peer's processes.",
      responses: { 200: { type: 'text/html', schema: { type: 'string' } } },
      handler: (exchange) => sendPlainPage(exchange),
    },
    {
      method: 'GET',
      path: '/dashboard/:file',
      writes: false,
      ignores: ['query', 'headers'],
      open: true,
      anyHost: true,
      summary: "Serves the dashboard's static files.",
      responses: { 200: { type: 'application/octet-stream', schema: { type: 'string' } } },
      handler: async (exchange) => {
        const loaded = await load()
        if (loaded?.file(exchange, exchange.parameter('file'))) return
        throw new HTTPError(404, 'ERR_KEY', `the dashboard has no file ${JSON.stringify(exchange.parameter('file'))}`)
      },
    },
  ]
}

function renderPlainPage(
  members: MemberView,
  processes: readonly string[],
  now: number,
  hint: string,
  root: string,
): string {
  const all = members.all()
  const me = escapeHTML(all.find((member) => member.self)?.name ?? '')
  const others = all.filter((member) => !member.self)
  const isUp = ({ state }: { state: string }): boolean => state === 'alive' || state === 'suspect'
  const lines = others.map((member) => {
    const link = linkTo(member.name, root)
    if (isUp(member)) return `+ ${link} up ${formatAge(now - members.firstSeen(member.name))} (${member.state})`
    return `- ${link} last seen ${formatAge(now - member.since)} ago (${member.state})`
  })
  const unknown = members.unknownSeeds().map((seed) => `- ${linkTo(seed, root)} last seen never`)
  const count = others.filter(isUp).length
  return `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>${me} status</title></head><body>
<h1>${me} status</h1>
${[...lines, ...unknown].map((line) => `${line}<br>\n`).join('')}
<p>${count} active connections</p>
${hint}<h1>processes</h1>
${processes.map((name) => `${escapeHTML(name)}<br>\n`).join('')}</body></html>
`
}

function linkTo(name: string, root: string): string {
  return `<a href="http://${escapeHTML(name)}${root}">${escapeHTML(name)}</a>`
}

/** Formats a duration in words, such as `3 days, 2 hours, 1 minutes, 5 seconds`. */
function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1_000))
  const parts = [
    [Math.floor(seconds / 86_400), 'days'],
    [Math.floor(seconds / 3_600) % 24, 'hours'],
    [Math.floor(seconds / 60) % 60, 'minutes'],
  ] as const
  return [...parts.flatMap(([n, unit]) => (n > 0 ? [`${n} ${unit}`] : [])), `${seconds % 60} seconds`].join(', ')
}

/** Escapes markup. Names come from other peers and can contain anything. */
function escapeHTML(text: string): string {
  return text.replaceAll(/[&<>"']/g, (character) => `&#${character.charCodeAt(0)};`)
}
