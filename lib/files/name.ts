/** Name prefix for temporary files that are still being written. They are never shared. */
export const tempFilePrefix = '.telepathine-partial-'
/** Name prefix for journals. They are never shared or overwritten, so they can be stored in a shared directory. */
export const journalPrefix = '.telepathine-ledger-'

const maxSegmentBytes = 255
const maxNameBytes = 1_024
/** The maximum path length on Linux. */
const maxPathBytes = 4_096
const forbiddenChars = /[\u0000-\u001f\u007f<>:"|?*\\]/
const loneSurrogate = /\p{Surrogate}/u
const windowsDeviceName = /^(con|prn|aux|nul|com[0-9¹²³]|lpt[0-9¹²³]|conin\$|conout\$)\s*(\.|$)/i

/**
 * Validates a relative path with `/` separators for use on this machine. Returns the reason if the path escapes its
 * directory or the operating system doesn't allow it, and undefined if it is valid.
 */
export function pathError(path: string, platform: NodeJS.Platform = process.platform): string | undefined {
  return platform === 'win32' ? fileNameError(path) : basicPathError(path, maxPathBytes)
}

/**
 * Validates a relative path with `/` separators as the name of a shared file. Returns the reason if it is invalid, and
 * undefined otherwise.
 *
 * The rules of the strictest common operating system apply everywhere, because two peers' directories could otherwise
 * never converge. They also reject drive letters, device names and `..`, which could escape the directory.
 */
export function fileNameError(name: string): string | undefined {
  const issue = basicPathError(name, maxNameBytes)
  if (issue !== undefined) return issue
  if (forbiddenChars.test(name)) return 'contains a control character or one of < > : " | ? * \\'
  for (const segment of name.split('/')) {
    if (/[. ]$/.test(segment)) return 'has a segment that ends in a dot or a space'
    if (windowsDeviceName.test(segment)) return `has the reserved segment "${segment}"`
    if (segment.startsWith(tempFilePrefix)) return 'is reserved for unfinished files'
    if (segment.startsWith(journalPrefix)) return 'is reserved for sync journals'
  }
  return undefined
}

function basicPathError(path: string, maxBytes: number): string | undefined {
  if (path === '') return 'is empty'
  if (Buffer.byteLength(path) > maxBytes) return `is longer than ${maxBytes} bytes`
  if (path.includes('\0')) return 'contains a NUL character'
  if (loneSurrogate.test(path)) return 'is not well-formed Unicode'
  for (const segment of path.split('/')) {
    if (segment === '') return 'is absolute or has an empty segment'
    if (segment === '.' || segment === '..') return `has the segment "${segment}"`
    if (Buffer.byteLength(segment) > maxSegmentBytes) return `has a segment longer than ${maxSegmentBytes} bytes`
  }
  return undefined
}

/** Returns a file's ancestor directories, starting with the root, whose name is the empty string. */
export function ancestorDirs(name: string): string[] {
  return name.split('/').map((_, depth, parts) => parts.slice(0, depth).join('/'))
}
