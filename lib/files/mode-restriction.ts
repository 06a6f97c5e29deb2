/**
 * Protects a copy with its own mode if the sender protects the original with a directory's mode that the receiver can't
 * apply. Like the umask, a restriction is local and is never published. It isn't stored either, because it follows from
 * the published modes.
 */

/** The published modes of a file and of its directories. */
export interface PublishedModes {
  readonly mode?: number | undefined
  readonly folders?: readonly number[] | undefined
}

/** Returns the permission bits of the user classes (group and others) that can't enter all of these directories. */
export function excludedBits(dirModes: readonly number[]): number {
  const entering = dirModes.reduce((all, mode) => all & mode, 0o011)
  return 0o077 & ~(entering * 7)
}

/** Returns the permission bits that a restriction has cleared from `actual`, or 0 if no restriction explains it. */
export function restrictedBits(actual: number | undefined, { mode, folders = [] }: PublishedModes = {}): number {
  if (actual === undefined) return 0
  const published = mode ?? (actual & 0o100 ? 0o755 : 0o644)
  const excluded = excludedBits(folders)
  // The receiver's own directories may keep some of the excluded users out, so not all of the bits need to be missing.
  const missing = (published ^ actual) & 0o755
  return (missing & actual) === 0 && (missing & ~excluded) === 0 ? missing : 0
}

/** A change of the mode of this peer's root directory. */
export interface RootModeChange {
  readonly from: number
  readonly to: number
}

/**
 * Applies a change of this peer's root to a file's published directory modes. Only the bits that changed are applied,
 * because the others may come from another peer's root.
 */
export function withRootChange(dirModes: readonly number[], { from, to }: RootModeChange): readonly number[] {
  if (from === to) return dirModes
  const [root = 0o755, ...rest] = dirModes
  return [(root | (to & ~from)) & to, ...rest]
}
