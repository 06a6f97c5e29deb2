/** Prefix of the temporary names of unfinished files, which are never shared. */
export const partialPrefix = '.telepathine-partial-'
/** Prefix of the names of journals. They are never shared or overwritten, so they can lie in a shared folder. */
export const journalPrefix = '.telepathine-ledger-'

const segmentBytesMax = 255
const nameBytesMax = 1_024
/** The limit of Linux. */
const pathBytesMax = 4_096
const forbidden = /[\u0000-\u001f\u007f<>:"|?*\\]/
const loneSurrogate = /\p{Surrogate}/u
const device = /^(con|prn|aux|nul|com[0-9¹²³]|lpt[0-9¹²³]|conin\$|conout\$)\s*(\.|$)/i

/**
 * Returns why a relative path with `/` separators cannot name a file in a folder of this machine: it leads out of the
 * folder, or the system does not allow it. Undefined for a valid path.
 */
export function pathFault(path: string, platform: NodeJS.Platform = process.platform): string | undefined {
  return platform === 'win32' ? nameFault(path) : generalFault(path, pathBytesMax)
}

/**
 * Returns why a relative path with `/` separators cannot be the name of a shared file. Undefined for a valid name.
 *
 * The rules of the strictest common system apply on every system. Otherwise the folders of two peers could never become
 * equal. Drive letters, devices and `..` must not lead out of the folder on any system.
 */
export function nameFault(name: string): string | undefined {
  const fault = generalFault(name, nameBytesMax)
  if (fault !== undefined) return fault
  if (forbidden.test(name)) return 'contains a control character or one of < > : " | ? * \\'
  for (const segment of name.split('/')) {
    if (/[. ]$/.test(segment)) return 'has a segment that ends in a dot or a space'
    if (device.test(segment)) return `has the reserved segment "${segment}"`
    if (segment.startsWith(partialPrefix)) return 'is reserved for unfinished files'
    if (segment.startsWith(journalPrefix)) return 'is reserved for sync journals'
  }
  return undefined
}

function generalFault(path: string, bytesMax: number): string | undefined {
  if (path === '') return 'is empty'
  if (Buffer.byteLength(path) > bytesMax) return `is longer than ${bytesMax} bytes`
  if (path.includes('\0')) return 'contains a NUL character'
  if (loneSurrogate.test(path)) return 'is not well-formed Unicode'
  for (const segment of path.split('/')) {
    if (segment === '') return 'is absolute or has an empty segment'
    if (segment === '.' || segment === '..') return `has the segment "${segment}"`
    if (Buffer.byteLength(segment) > segmentBytesMax) return `has a segment longer than ${segmentBytesMax} bytes`
  }
  return undefined
}

/** The folders that contain a name, from the root down. The root is the empty name. */
export function foldersAbove(name: string): string[] {
  return name.split('/').map((_, depth, parts) => parts.slice(0, depth).join('/'))
}
