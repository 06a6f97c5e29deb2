import { createHash, createPrivateKey, createPublicKey, sign, verify, type KeyObject } from 'node:crypto'
import { TelepathineError } from '../../common/errors.js'
import { describeValue } from '../../common/arguments.js'
import { normalizePEM } from '../../common/disk/text-files.js'
import { formatErrorMessage } from '../../common/disk/stored.js'

/** Describes one version of an app directory, deployed to a specific cluster. It is signed with a deploy key. */
export interface Manifest {
  /** The name of the app's directory, such as `wordcount`. */
  readonly app: string
  /** The version number, which increases with each deploy. Peers reject a version older than the one they have. */
  readonly version: number
  /** The name of the target cluster. */
  readonly cluster: string
  /** The archive's SHA-256 hash in hex, which also serves as its name. */
  readonly sha256: string
  /** The size of the archive, in bytes. */
  readonly bytes: number
  /** The size of the uncompressed tar file, in bytes. */
  readonly unpackedBytes: number
  /** The number of files in the archive. */
  readonly files: number
  /** When peers stop accepting the manifest, as Unix time in milliseconds. If omitted, it never expires. */
  readonly expires?: number
}

/** A {@link Manifest} in the form sent to peers: the exact text that was signed, and its signature. */
export interface SignedManifest {
  /** The manifest, serialized as JSON. */
  readonly text: string
  /** The Ed25519 signature of `text`, encoded as base64. */
  readonly signature: string
}

/** Limits on an archive that can be deployed. */
export const archiveLimits = { bytes: 512 << 20, unpackedBytes: 2 ** 31, files: 100_000 } as const

/** Maximum length of a manifest, in characters. */
export const maxManifestLength = 4_096

/** Prepended to each manifest before signing, so that a signature made for another purpose is never valid here. */
const signaturePrefix = 'telepathine app manifest 1\n'

/**
 * Signs a manifest.
 *
 * @param privateKey a PEM-encoded Ed25519 key
 * @throws TelepathineError `ERR_OPTION` if the key isn't an Ed25519 key
 */
export function signManifest(manifest: Manifest, privateKey: string): SignedManifest {
  const key = readKey('privateKey', privateKey, createPrivateKey)
  const text = JSON.stringify(manifest)
  return { text, signature: sign(null, Buffer.from(signaturePrefix + text), key).toString('base64') }
}

/** Returns a manifest's hash, which peers use to request it. */
export function manifestHash({ text }: SignedManifest): string {
  return createHash('sha256').update(text).digest('hex')
}

/** Verifies a manifest's signature, cluster and expiry time. */
export class ManifestVerifier {
  readonly #keys: readonly KeyObject[]
  readonly #cluster: string

  /**
   * @param publicKeys PEM-encoded Ed25519 keys. If the list is empty, every manifest is rejected.
   * @throws TelepathineError `ERR_OPTION` if any key isn't an Ed25519 key
   */
  constructor(publicKeys: readonly string[], cluster: string) {
    this.#keys = publicKeys.map((pem) => readKey('a deploy key', pem, createPublicKey))
    this.#cluster = cluster
  }

  /**
   * Verifies and parses an untrusted manifest. The JSON is parsed only after the signature has been verified.
   *
   * @throws TelepathineError `ERR_DENIED` with the reason
   */
  check(signed: unknown, now: number): Manifest {
    const { text, signature } = (signed ?? {}) as { text?: unknown; signature?: unknown }
    if (this.#keys.length === 0)
      throw deniedError('this peer does not accept deployments: it was started without a deploy key')
    const isValidString = typeof text === 'string' && text.length <= maxManifestLength
    if (!isValidString || typeof signature !== 'string' || signature.length > 200) {
      throw deniedError('the manifest must be an object with the string fields text and signature')
    }
    const issue = formatErrorMessage('manifest', signed)
    if (issue !== undefined) throw deniedError(`the manifest ${issue}`)
    const bytes = Buffer.from(signaturePrefix + text)
    const signatureBytes = Buffer.from(signature, 'base64')
    if (!this.#keys.some((key) => verify(null, bytes, key, signatureBytes))) {
      throw deniedError('the manifest is not signed by a deploy key of this peer')
    }
    const manifest = parseManifest(text)
    if (manifest.cluster !== this.#cluster) {
      const [theirs, ours] = [manifest.cluster, this.#cluster].map((name) => JSON.stringify(name))
      throw deniedError(`the manifest must be for cluster ${ours}, got ${theirs}`)
    }
    if (manifest.expires !== undefined && manifest.expires < now) throw deniedError('the manifest has expired')
    return manifest
  }
}

/** Creates the `ERR_DENIED` error for code that this peer rejects. */
export function deniedError(reason: string): TelepathineError {
  return new TelepathineError('ERR_DENIED', reason)
}

/** The pattern for the name of an app's directory. */
export const appDirPattern = /^[\w-][\w.-]{0,99}$/

function parseManifest(text: string): Manifest {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch {
    throw deniedError('the manifest must be JSON')
  }
  const given = value as Record<keyof Manifest, unknown>
  const integer = (name: keyof Manifest, max: number): number => {
    const number = given[name]
    if (Number.isSafeInteger(number) && (number as number) >= 1 && (number as number) <= max) return number as number
    throw deniedError(`${name} of the manifest must be an integer from 1 to ${max}, got ${describeValue(number)}`)
  }
  const string = (name: keyof Manifest, pattern: RegExp): string => {
    const found = given[name]
    if (typeof found === 'string' && pattern.test(found)) return found
    throw deniedError(`${name} of the manifest must match ${pattern}, got ${describeValue(found)}`)
  }
  return {
    app: string('app', appDirPattern),
    version: integer('version', Number.MAX_SAFE_INTEGER),
    cluster: string('cluster', /^.{1,255}$/su),
    sha256: string('sha256', /^[0-9a-f]{64}$/),
    bytes: integer('bytes', archiveLimits.bytes),
    unpackedBytes: integer('unpackedBytes', archiveLimits.unpackedBytes),
    files: integer('files', archiveLimits.files),
    ...(given.expires !== undefined && { expires: integer('expires', Number.MAX_SAFE_INTEGER) }),
  }
}

/** @throws TelepathineError `ERR_OPTION` unless the value is an array of PEM-encoded Ed25519 keys */
export function checkDeployKeys(name: string, value: unknown): readonly string[] {
  if (!Array.isArray(value)) throw new TelepathineError('ERR_OPTION', `${name} must be an array of public keys`)
  for (const pem of value) readKey(name, pem, createPublicKey)
  return value as string[]
}

/**
 * Validates a PEM-encoded Ed25519 private key, and returns it in canonical form.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkPrivateKey(name: string, value: unknown): string {
  return readKey(name, value, createPrivateKey).export({ type: 'pkcs8', format: 'pem' }) as string
}

function readKey(name: string, pem: unknown, create: (pem: string) => KeyObject): KeyObject {
  try {
    const key = create(normalizePEM(pem as string))
    if (key.asymmetricKeyType === 'ed25519') return key
  } catch {
    // Discard this error, because its message could include the value, which may be a secret.
  }
  const rule = `an Ed25519 ${create === createPrivateKey ? 'private' : 'public'} key in PEM`
  throw new TelepathineError('ERR_OPTION', `${name} must be ${rule}: create one with telepathine keygen --deploy`)
}
