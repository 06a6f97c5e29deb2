/**
 * Rejects overlapping key prefixes. A file's key doesn't identify its directory, so only the prefix separates the files
 * of two directories.
 */
import { TelepathineError } from '../common/errors.js'
import type { PeerPort } from '../peer/port.js'

/** A directory that a peer sends from, receives into, or both, or a single `file` that it sends. */
export interface DirectoryUsage {
  readonly path: string
  readonly kind: 'input' | 'output' | 'sync' | 'file'
}

/** The key prefix of each directory that is open on one peer. */
class PrefixRegistry extends Map<DirectoryUsage, string> {}

const remedy = "give each path its own keyPrefix option on all peers, such as 'public:' and 'private:'"

/**
 * Registers a directory's key prefix until the returned function is called.
 *
 * @throws TelepathineError `ERR_OPTION` if the prefix overlaps with another directory's, which would mix their files
 */
export function claimPrefix(port: PeerPort, use: DirectoryUsage, prefix: string): () => void {
  const all = port.getOrCreate(PrefixRegistry, () => new PrefixRegistry())
  for (const [other, otherPrefix] of all) {
    // A `FileInput` and a `FileOutput` can share a prefix, because they are the two ends of a one-way sync. A single
    // file can also join a one-way sync.
    const isOneWay = other.kind !== 'sync' && use.kind !== 'sync'
    const isPair = isOneWay && (other.kind !== use.kind || use.kind === 'file')
    if (isPair || other.path === use.path || !(prefix.startsWith(otherPrefix) || otherPrefix.startsWith(prefix)))
      continue
    const common = JSON.stringify(prefix.slice(0, otherPrefix.length))
    const issue = `the paths ${other.path} and ${use.path} both use the keyPrefix ${common}`
    const isMirror = other.kind === 'output' && use.kind === 'output' && prefix === otherPrefix
    if (!isMirror) throw new TelepathineError('ERR_OPTION', `${issue}, so their files would be mixed: ${remedy}`)
    // Two mirrors of one sender look the same as two receivers that are meant for different senders.
    port.reporter.report({
      code: 'ERR_OPTION',
      subject: `keyPrefix ${other.path} ${use.path}`,
      cause: `${issue}, so they receive the same files`,
      remedy: `unless they are mirrors, ${remedy}`,
    })
  }
  all.set(use, prefix)
  return () => void all.delete(use)
}
