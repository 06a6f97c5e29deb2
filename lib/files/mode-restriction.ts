/**
 * Protects a copy with its own mode if the sender protects the original with a directory's mode that the receiver can't
 * apply. The restriction is local: it is never published, and it is lifted once the directories no longer require it.
 */

/** A file's mode with and without its restriction. Journals store this. */
export interface ModeRestriction {
  /** The permission bits on disk. If they have changed, the user has chosen a mode, and the restriction is void. */
  readonly actual: number
  /** The permission bits that the file would otherwise have. */
  readonly intended: number
}

/** Returns the permission bits of the user classes (group and others) that can't enter all of these directories. */
export function excludedBits(dirModes: readonly number[]): number {
  const entering = dirModes.reduce((all, mode) => all & mode, 0o011)
  return 0o077 & ~(entering * 7)
}

/** Returns the mode that a file would have without its restriction. */
export function unrestrictedMode(mode: number, restriction: ModeRestriction | undefined): number {
  return restriction?.actual === (mode & 0o777) ? (mode & 0o7000) | restriction.intended : mode
}

/**
 * Describes the result of clearing the `withheld` bits from a mode. Returns undefined if that changed nothing, as on a
 * file system without modes.
 */
export function toRestriction(intended: number, withheld: number, actual: number): ModeRestriction | undefined {
  const isRestricted = (intended & withheld) !== 0 && (actual & withheld) === 0
  return isRestricted ? { actual: actual & 0o777, intended: intended & 0o777 } : undefined
}
