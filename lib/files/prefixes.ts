/** The keys of files do not name their folder, so only the prefix keeps two folders apart. */
import type { PeerPort } from '../peer/port.js'

/** A folder that a peer shares, receives, or both. */
export interface DirectoryUsage {
  readonly path: string
  readonly kind: 'input' | 'output' | 'sync'
}

/** The key prefix of each open folder of one peer. */
class PrefixRegistry extends Map<DirectoryUsage, string> {}

/** Notes a folder until the returned function is called. Warns if its files mix with those of another one. */
export function claimPrefix(port: PeerPort, use: DirectoryUsage, prefix: string): () => void {
  const all = port.getOrCreate(PrefixRegistry, () => new PrefixRegistry())
  for (const [other, otherPrefix] of all) {
    // an input and an output are the two ends of one exchange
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
