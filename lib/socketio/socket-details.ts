import { warnOnce } from '../common/warnings.js'
import { encodeMessage } from './message.js'

/** What `fetchSockets` returns of a client at another server. */
export interface SocketDetails {
  readonly handshake: unknown
  readonly data: unknown
}

/** Leaves out the fields that cannot be sent, with a warning. One client must not fail the request for all. */
export function toSendable(socket: SocketDetails): SocketDetails {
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

/** Why the details cannot be encoded at their depth in a response; undefined if they can. */
function getEncodingError(details: object): string | undefined {
  try {
    encodeMessage([[{ sockets: [details] }]])
    return undefined
  } catch (error) {
    return error instanceof Error ? error.message : String(error)
  }
}
