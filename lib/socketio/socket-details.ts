import { warnOnce } from '../common/warnings.js'
import { encodeMessage } from './message.js'

/** The details that `fetchSockets` returns for a client on another server. */
export interface SocketDetails {
  readonly handshake: unknown
  readonly data: unknown
}

/**
 * Returns a socket's details without any `handshake` or `data` fields that can't be encoded, and warns about them. This
 * keeps one client from making the whole `fetchSockets` request fail.
 */
export function toSendableDetails(socket: SocketDetails): SocketDetails {
  if (getEncodingError(socket) === undefined) return socket
  const { handshake, data } = socket
  return { ...socket, handshake: pickSendableFields('handshake', handshake), data: pickSendableFields('data', data) }
}

function pickSendableFields(name: string, value: unknown): unknown {
  const isSendable = (path: string, part: unknown): boolean => {
    const issue = getEncodingError({ [name]: { part } })
    if (issue === undefined) return true
    const message = `fetchSockets() on other servers omits socket.${path}, which cannot be sent: ${issue}`
    warnOnce(`socket.${path}`, message, 'ERR_VALUE')
    return false
  }
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return isSendable(name, value) ? value : {}
  return Object.fromEntries(Object.entries(value).filter(([key, part]) => isSendable(`${name}.${key}`, part)))
}

/**
 * Returns the reason why `details` can't be encoded, or undefined if it can. The check wraps `details` as a real
 * response would, because the encoder limits nesting depth.
 */
function getEncodingError(details: object): string | undefined {
  try {
    encodeMessage([[{ sockets: [details] }]])
    return undefined
  } catch (error) {
    return error instanceof Error ? error.message : String(error)
  }
}
