/**
 * Detects overlapping key prefixes. A file's key doesn't identify its directory, so only the prefix separates the files
 * of two directories.
 */
import type { PeerPort } from '../peer/port.js'

/** A directory that a peer sends from, receives into, or both. */
export interface DirectoryUsage {
  readonly path: string
  readonly kind: 'input' | 'output' | 'sync'
}

/** The key prefix of each directory that is open on one peer. */
class PrefixRegistry extends Map<DirectoryUsage, string> {}

/**
 * Registers a directory's key prefix until the returned function is called. Warns if the prefix overlaps with another
 * directory's, which would mix their files.
 */
export function claimPrefix(port: PeerPort, use: DirectoryUsage, prefix: string): () => void {
  const all = port.getOrCreate(PrefixRegistry, () => new PrefixRegistry())
  for (const [other, otherPrefix] of all) {
    // A `FileInput` and a `FileOutput` can share a prefix, because they are the two ends of a one-way sync.
    const isPair = other.kind !== use.kind && other.kind !== 'sync' && use.kind !== 'sync'
    if (isPair || other.path === use.path || !(prefix.startsWith(otherPrefix) || otherPrefix.startsWith(prefix)))
      continue
    const common = JSON.stringify(prefix.slice(0, otherPrefix.length))
    port.reporter.report({
      code: 'ERR_OPTION',
      subject: `keyPrefix ${other.path} ${use.path}`,
      cause: `the directories ${other.path} and ${use.path} both use the keyPrefix ${common}, so their files are mixed`,
      remedy: "give each directory its own keyPrefix option on all peers, such as 'public:' and 'private:'",
    })
    break
  }
  all.set(use, prefix)
  return () => void all.delete(use)
}
