import { createReadStream } from 'node:fs'
import { Readable } from 'node:stream'
import { systemClock } from '../../common/time/clock.js'
import { OptionReader } from '../../common/options.js'
import { warnOnce } from '../../common/warnings.js'
import { manifestHash, type Manifest, signManifest, type SignedManifest } from '../bundle/manifest.js'
import type { PackedApp } from '../bundle/pack.js'
import { removeKey } from '../bundle/key-removal.js'
import { AppRunner } from '../process/runner.js'
import { findApp } from '../bundle/spec.js'

/** Options of a deployment. */
export interface DeployOptions {
  /** Name of the app's folder: `wordcount`. */
  readonly app: string
  /** Must be higher than all earlier ones. */
  readonly version: number
  /** Name of the target cluster. */
  readonly cluster: string
  /** Ed25519 key in PEM. */
  readonly privateKey: string
  /** Unix time in milliseconds after which peers refuse the deployment; default never. */
  readonly expires?: number | undefined
}

/** A deployment, ready to be sent to `POST /deploy` of a peer. */
export interface Deployment {
  /** The manifest, as peers verify it. */
  readonly signed: SignedManifest
  /** Hash of the manifest, which names the version when the app is started. */
  readonly hash: string
  /** Size of the body. */
  readonly bytes: number
  /** The body: the signed manifest as a line of JSON, then the archive if there is one. */
  readonly body: () => Readable
}

/** Time that an app must stay up locally before it is sent to a peer. */
const trialMs = 500

const deployOptions = new OptionReader<DeployOptions>(['app', 'version', 'cluster', 'privateKey', 'expires'], {
  warnsIn: 'deployApp()',
})

/**
 * Signs a packed app. For a rollback, `packed` comes from an earlier manifest and has no archive: peers still have it.
 *
 * Files that contain the key are removed from the archive and named in a warning; `packed` gets the new figures. That
 * search blocks the process, unless `packApp` has been given the key.
 *
 * @throws TelepathineError `ERR_OPTION` if the key is not an Ed25519 key
 */
export function deployApp(
  packed: Pick<Manifest, 'sha256' | 'bytes' | 'unpackedBytes' | 'files'> & Partial<Pick<PackedApp, 'archive'>>,
  options: DeployOptions,
): Deployment {
  const { app, version, cluster, privateKey, expires } = deployOptions.read(options)
  const { archive } = packed
  const removal = archive === undefined ? undefined : removeKey({ ...packed, archive }, privateKey)
  const { sha256, bytes, unpackedBytes, files } = removal?.figures ?? packed
  if (removal) for (const [name, value] of Object.entries(removal.figures)) Reflect.set(packed, name, value)
  if (removal && removal.paths.length > 0) {
    const cause = `${app} is deployed without the files that contain its signing key: ${removal.paths.join(', ')}`
    warnOnce(cause, cause, 'ERR_DENIED')
  }
  const manifest: Manifest = {
    app,
    version,
    cluster,
    sha256,
    bytes,
    unpackedBytes,
    files,
    ...(expires !== undefined && { expires }),
  }
  const signed = signManifest(manifest, privateKey)
  const head = Buffer.from(`${JSON.stringify(signed)}\n`)
  async function* body(): AsyncGenerator<Buffer> {
    yield head
    if (archive !== undefined) yield* createReadStream(archive) as AsyncIterable<Buffer>
  }
  const bodyBytes = head.length + (archive === undefined ? 0 : bytes)
  const stream = (): Readable => Readable.from(body(), { objectMode: false })
  return { signed, hash: manifestHash(signed), bytes: bodyBytes, body: stream }
}

/**
 * Starts a worker of a packed app in the copy that other peers will receive, and stops it again.
 *
 * @throws TelepathineError (by rejection) with the worker's own error if it fails to start, or ends within 0.5 s
 */
export async function tryApp(name: string, folder: string): Promise<void> {
  const spec = await findApp(name, folder)
  const runner: AppRunner = new AppRunner(
    spec,
    { variables: [], clock: systemClock },
    {
      changed: () => undefined,
      news: () => undefined,
      printed: () => undefined,
    },
  )
  try {
    await runner.start()
    await runner.staysUp(trialMs)
    if (runner.notice !== undefined) warnOnce(name, `${name}: ${runner.notice}`, 'ERR_NO_WORKER')
  } catch (error) {
    // the running version may hold the app's port or lock on this machine
    if (!runner.isPlaceTaken) throw error
  } finally {
    await runner.stop()
  }
}
