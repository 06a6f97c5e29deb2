import { TelepathineError } from '../../common/errors.js'
import { reportToAllPeers } from '../../common/warnings.js'

/** Reports lost messages, and returns an error for the server to emit as an `error` event. */
export function reportLostMessages(
  code: 'ERR_TIMEOUT' | 'ERR_OVERLOAD',
  count: number,
  message: string,
  cause?: unknown,
): Error {
  const remedy = 'send less, or look for a slow agent or server'
  reportToAllPeers({
    code,
    subject: 'netcluster server',
    cause: message,
    remedy,
    lossKind: 'messages',
    count,
    isHandled: true,
  })
  return new TelepathineError(code, message, cause === undefined ? undefined : { cause })
}
