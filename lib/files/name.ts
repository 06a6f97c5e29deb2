/** Prefix of the temporary names of unfinished files, which are never shared. */
export const tempFilePrefix = '.telepathine-partial-'
/** Prefix of the names of journals. They are never shared or overwritten, so they can lie in a shared folder. */
export const journalPrefix = '.telepathine-ledger-'

const maxSegmentBytes = 255
const maxNameBytes = 1_024
/** The limit of Linux. */
const maxPathBytes = 4_096
const forbiddenChars = /[\u0000-\u001f\u007f<>:"|?*\\]/
const loneSurrogate = /\p{Surrogate}/u
const windowsDeviceName = /^(con|prn|aux|nul|com[0-9¹²³]|lpt[0-9¹²³]|conin\$|conout\$)\s*(\.|$)/i

/**
 * Returns why a relative path with `/` separators cannot name a file in a folder of this machine: it leads out of the
 * folder, or the system does not allow it. Undefined for a valid path.
 */
export function pathError(path: string, platform: NodeJS.Platform = process.platform): string | undefined {
  return platform === 'win32' ? fileNameError(path) : basicPathError(path, maxPathBytes)
}

/**
 * Returns why a relative path with `/` separators cannot be the name of a shared file. Undefined for a valid name.
 *
 * The rules of the strictest common system apply on every system. Otherwise the folders of two peers could never become
 * equal. Drive letters, devices and `..` must not lead out of the folder on any system.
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

/** The folders that contain a name, from the root down. The root is the empty name. */
export function ancestorDirs(name: string): string[] {
  return name.split('/').map((_, depth, parts) => parts.slice(0, depth).join('/'))
}
