import { createReadStream } from 'node:fs'
import { Readable } from 'node:stream'
import { systemClock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import { OptionReader } from '../../common/options.js'
import { manifestHash, type Manifest, signManifest, type SignedManifest } from '../bundle/manifest.js'
import type { PackedApp } from '../bundle/pack.js'
import { keyMark } from '../bundle/secrets.js'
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
 * @throws TelepathineError `ERR_OPTION` if the key is not an Ed25519 key, `ERR_DENIED` if the archive contains it
 */
export function deployApp(
  packed: Pick<Manifest, 'sha256' | 'bytes' | 'unpackedBytes' | 'files'> &
    Partial<Pick<PackedApp, 'archive' | 'keyFiles'>>,
  options: DeployOptions,
): Deployment {
  const { app, version, cluster, privateKey, expires } = deployOptions.read(options)
  const { sha256, bytes, unpackedBytes, files, archive } = packed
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
  const keyFile = packed.keyFiles?.[keyMark(privateKey)]
  if (keyFile !== undefined) {
    const remedy = 'move it out of the folder, or pass it to packApp() as privateKey'
    throw new TelepathineError('ERR_DENIED', `the app must not contain its signing key, got ${keyFile}: ${remedy}`)
  }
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
  } catch (error) {
    // the running version may hold the app's port or lock on this machine
    if (!runner.isPlaceTaken) throw error
  } finally {
    await runner.stop()
  }
}
