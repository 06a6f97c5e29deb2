/** The `file:` URL of a queue in a directory. It is separate from `queue.ts` so that the CLI can load it cheaply. */
import { invalidArgument } from '../common/arguments.js'

/**
 * Opens a directory whatever its queue name is, and doesn't give it one. It is for tools that copy the directory. Users
 * can't pass it, because it isn't a valid name.
 */
export const anyQueueName = '*'

/**
 * Returns the path in a `file:` URL, which may be relative.
 *
 * @throws TelepathineError `ERR_OPTION` if the URL is invalid
 */
export function fileUrlToQueuePath(url: string): string {
  if (/\?\w+=/.test(url)) throw invalidArgument('queue url', url, 'file:./folder without parameters, with %3F for a ?')
  const parsed = parseFileUrl(url)
  if (parsed !== undefined) return parsed.path
  throw invalidArgument('queue url', url, 'file:./folder or file:///folder, with %25 for a %')
}

/** Returns the path in a `file:` URL, both as written and decoded, or undefined if the URL is invalid. */
export function parseFileUrl(url: string): { readonly written: string; readonly path: string } | undefined {
  if (!url.startsWith('file:')) return undefined
  const written = url.replace(/^file:(\/\/(?=\/))?/, '')
  // On Windows, strip the slash before the drive letter, as in `file:///C:/queue`.
  const path =
    process.platform === 'win32' ? decodeOrEmpty(written).replace(/^\/(?=[a-z]:)/i, '') : decodeOrEmpty(written)
  return path !== '' && !path.startsWith('//') && !path.includes('\0') ? { written, path } : undefined
}

/** Percent-decodes a string. Returns an empty string if it contains an invalid escape sequence. */
function decodeOrEmpty(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    return ''
  }
}
