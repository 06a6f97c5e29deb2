import { createHash } from 'node:crypto'
import { tmpdir, userInfo } from 'node:os'
import { join, resolve } from 'node:path'
import { checkPath } from '../common/disk/paths.js'
import { redactedError } from '../common/arguments.js'

/** The channel on which agents send requests to their server. */
export const controlChannel = 'control'

const maxChannelNameLength = 64
/** Maximum length of an event name, in UTF-8 bytes. */
export const maxEventBytes = 1_024
/** The longest Unix socket path that all supported systems accept, in bytes. */
const maxSocketPathBytes = 103

/** Returns a description of what a channel name must be if `name` is invalid, or undefined if it is valid. */
export function channelNameError(name: unknown): string | undefined {
  if (isWellFormedString(name) && name.length <= maxChannelNameLength) return undefined
  return `a channel name of 1 to ${maxChannelNameLength} characters`
}

/** Whether a value is a non-empty string without lone surrogates, which wouldn't survive UTF-8 encoding. */
export function isWellFormedString(value: unknown): value is string {
  return typeof value === 'string' && value !== '' && !/\p{Surrogate}/u.test(value)
}

/** Returns the default socket directory, which doesn't require any privileges. */
export function defaultSocketDir(): string {
  const runtime = process.env['XDG_RUNTIME_DIR']
  if (runtime !== undefined && runtime !== '') return join(checkPath('XDG_RUNTIME_DIR', runtime), 'netcluster')
  // Prefer the user ID, because users in containers often have no name.
  return join(tmpdir(), `netcluster-${process.getuid?.() ?? userInfo().username}`)
}

/**
 * Returns the path to a channel's socket or, on Windows, the name of its pipe.
 * @throws TelepathineError `ERR_OPTION` if the path is too long for a socket
 */
export function socketPath(dir: string | undefined, channel: string): string {
  const file = toFileName(channel)
  if (process.platform === 'win32') {
    const where = dir === undefined ? '' : `${createHash('sha256').update(resolve(dir)).digest('hex').slice(0, 16)}-`
    return `\\\\?\\pipe\\netcluster-${where}${file}`
  }
  const path = join(resolve(dir ?? defaultSocketDir()), `${file}.sock`)
  const bytes = Buffer.byteLength(path)
  if (bytes > maxSocketPathBytes) {
    const rule = `at most ${maxSocketPathBytes} bytes; choose a shorter socketdir`
    throw redactedError('ERR_OPTION', `socket path must be ${rule}, got ${bytes}: ${path}`)
  }
  return path
}

/** Converts a channel name to a file name by percent-encoding special characters. */
function toFileName(channel: string): string {
  return encodeURIComponent(channel).replaceAll('*', '%2A').replace(/^\./, '%2E')
}
