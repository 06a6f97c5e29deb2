import { createHash } from 'node:crypto'
import { tmpdir, userInfo } from 'node:os'
import { join, resolve } from 'node:path'
import { redactedError } from '../common/arguments.js'

/** The channel for requests to a server. */
export const controlChannel = 'control'

const maxChannelNameLength = 64
/** Longest event name, in bytes of UTF-8. */
export const maxEventBytes = 1_024
/** Longest path that every supported system accepts for a Unix socket. */
const maxSocketPathBytes = 103

/** Returns the rule for channel names if a value violates it; otherwise undefined. */
export function channelNameError(name: unknown): string | undefined {
  if (isWellFormedString(name) && name.length <= maxChannelNameLength) return undefined
  return `a channel name of 1 to ${maxChannelNameLength} characters`
}

/** Whether a value is a non-empty string without lone surrogates, which UTF-8 would change. */
export function isWellFormedString(value: unknown): value is string {
  return typeof value === 'string' && value !== '' && !/\p{Surrogate}/u.test(value)
}

/** The default folder of the sockets, which needs no privileges. */
export function defaultSocketDir(): string {
  const runtime = process.env['XDG_RUNTIME_DIR']
  if (runtime !== undefined && runtime !== '') return join(runtime, 'netcluster')
  // In containers, users often have no name.
  return join(tmpdir(), `netcluster-${process.getuid?.() ?? userInfo().username}`)
}

/**
 * The path of a channel's socket; on Windows, the name of its pipe.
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

/** Encodes a channel name as a file name, with percent signs for all special characters. */
function toFileName(channel: string): string {
  return encodeURIComponent(channel).replaceAll('*', '%2A').replace(/^\./, '%2E')
}
