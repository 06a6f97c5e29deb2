import { defaultConfig } from '../../gossip/config.js'
import { isLoopback } from '../../net/address/address.js'
import type { Settings } from '../option-checks.js'

let isWarned = false

/**
 * Warns once per process if other machines can reach the peer, and its cluster has neither a name nor a key. Two such
 * clusters merge for good when the address of a dead peer passes from one to the other.
 */
export function warnIfOpen({ bind, security, transport, gossip }: Settings): void {
  const isOwn = isLoopback(bind) || security !== undefined || gossip.cluster !== defaultConfig.cluster
  if (isWarned || isOwn || transport !== undefined) return
  isWarned = true
  const message =
    'cluster should be a name of your own when other machines can reach the peer, ' +
    `got the default ${JSON.stringify(gossip.cluster)} without network or tls: two such clusters merge when they meet`
  process.emitWarning(message, { code: 'ERR_OPTION' })
}
