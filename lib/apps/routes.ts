import { HTTPError } from '../http/errors.js'
import type { Exchange } from '../http/exchange.js'
import { optionsBody } from '../http/options-body.js'
import { requireComplete } from '../http/require-complete.js'
import type { PeerPort } from '../peer/port.js'
import type { Route } from '../http/routes.js'
import type { VersionSummary } from './bundle/catalog.js'
import { archiveLimits, maxManifestLength, type SignedManifest } from './bundle/manifest.js'

/**
 * The media type of a deployment, which consists of the signed manifest as one line of JSON, followed by the archive.
 */
export const deploymentMediaType = 'application/vnd.telepathine.app'

/** The options in a request to start an app. */
interface RunOptions {
  peers?: number
  hash?: string
}

const runBody = optionsBody<RunOptions>({ peers: { type: 'number' }, hash: { type: 'string' } })

/** The part of `AppHost` that the HTTP routes use. The objects that it returns are sent to the client unchanged. */
export interface AppHostApi {
  readonly cluster: string
  apps(): readonly object[]
  app(name: string): object | undefined
  versions(dir: string): readonly SignedManifest[]
  run(app: string, options?: RunOptions): string
  halt(app: string): string
  deploy(signed: SignedManifest, archive: AsyncIterable<Uint8Array>): Promise<string>
}

/** HTTP routes that start, stop, list and deploy apps. */
export function appRoutes(
  host: AppHostApi,
  port: PeerPort,
  summarizeVersions: (dir: string) => Promise<VersionSummary>,
): Route[] {
  const getAppName = (exchange: Exchange): string => `${exchange.parameter('dir')}/${exchange.parameter('worker')}`
  return [
    {
      method: 'GET',
      path: '/apps',
      writes: false,
      summary: "Lists the cluster's apps and their status on each peer.",
      handler: (exchange) => exchange.json(200, { cluster: host.cluster, apps: host.apps() }),
    },
    {
      method: 'GET',
      path: '/apps/:dir/:worker',
      writes: false,
      summary: 'Returns one app and its status on each peer.',
      handler: (exchange) => {
        const found = host.app(getAppName(exchange))
        if (!found)
          throw new HTTPError(404, 'ERR_KEY', `there is no start or stop request for app ${getAppName(exchange)}`)
        exchange.json(200, found)
      },
    },
    // A deploy numbers its version after the highest one here, which an incomplete peer can't know.
    requireComplete(port, {
      method: 'GET',
      path: '/apps/:dir',
      writes: false,
      summary:
        'Lists the versions of an app directory: those stored on this peer, the highest in the cluster, and those ' +
        'available for a rollback.',
      handler: async (exchange) => {
        const dir = exchange.parameter('dir')
        exchange.json(200, { ...(await summarizeVersions(dir)), versions: host.versions(dir) })
      },
    }),
    {
      method: 'PUT',
      path: '/apps/:dir/:worker',
      writes: true,
      summary:
        'Starts an app in the cluster. The body is { peers?, hash? }. Returns the desired state that peers will apply.',
      requestBody: runBody,
      responses: { 202: {} },
      handler: async (exchange) => {
        exchange.json(202, { order: host.run(getAppName(exchange), runBody.read(await exchange.body())) })
      },
    },
    {
      method: 'DELETE',
      path: '/apps/:dir/:worker',
      writes: true,
      summary: 'Stops an app on all peers.',
      responses: { 202: {} },
      handler: (exchange) => exchange.json(202, { order: host.halt(getAppName(exchange)) }),
    },
    {
      method: 'POST',
      path: '/deploy',
      writes: true,
      summary: `Uploads code (${deploymentMediaType}): the signed manifest as a JSON line, followed by the archive.`,
      requestBody: { type: deploymentMediaType, schema: { type: 'string' } },
      responses: { 201: {} },
      handler: (exchange) => deploy(host, exchange),
    },
  ]
}

/**
 * Creates the routes for compatibility with the disruptor package. In disruptor, `/start` and `/stop` affected a single
 * peer, but here every route affects the whole cluster.
 */
export function legacyRoutes(host: AppHostApi): Route[] {
  const route = (path: string, answer: string, act: (app: string) => void): Route => ({
    method: 'POST',
    path,
    writes: true,
    summary: `Legacy disruptor command: { app }.`,
    requestBody: { schema: { type: 'object', properties: { app: { type: 'string' } }, required: ['app'] } },
    handler: async (exchange) => {
      const { app } = ((await exchange.body()) ?? {}) as { app?: unknown }
      const form = '{ "app": "apps/folder/worker" }'
      if (typeof app !== 'string') throw new HTTPError(400, 'ERR_VALUE', `the body must be ${form}`)
      act(app.replace(/^apps\//, ''))
      exchange.json(200, answer)
    },
  })
  const run = (app: string): void => void host.run(app)
  const halt = (app: string): void => void host.halt(app)
  return [
    route('/masterStart', 'masterStart', run),
    route('/masterStop', 'masterStop', halt),
    route('/start', 'started', run),
    route('/stop', 'stopped', halt),
  ]
}

async function deploy(host: AppHostApi, exchange: Exchange): Promise<void> {
  const chunks = exchange.streamBody(deploymentMediaType, archiveLimits.bytes + 2 * maxManifestLength)
  try {
    const { signed, rest } = await readManifestLine(chunks)
    const archive = prependChunk(rest, chunks)
    const hash = await host.deploy(signed, archive)
    // The client sends the archive even if this peer already has it, so the body must be read to the end.
    for await (const _ of archive) continue
    exchange.json(201, { hash })
  } finally {
    await chunks.return()
  }
}

/** Reads the signed manifest from the first line of a deployment. */
async function readManifestLine(chunks: AsyncIterator<Buffer>): Promise<{ signed: SignedManifest; rest: Buffer }> {
  const invalidBodyError = new HTTPError(
    400,
    'ERR_VALUE',
    'the body must start with a signed manifest as one line of JSON',
  )
  let head = Buffer.alloc(0)
  while (!head.includes('\n')) {
    const next = await chunks.next()
    if (next.done === true || head.length > 2 * maxManifestLength) throw invalidBodyError
    head = Buffer.concat([head, next.value])
  }
  const end = head.indexOf('\n')
  try {
    return { signed: JSON.parse(head.toString('utf8', 0, end)) as SignedManifest, rest: head.subarray(end + 1) }
  } catch {
    throw invalidBodyError
  }
}

async function* prependChunk(first: Buffer, rest: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  if (first.length > 0) yield first
  yield* rest
}
