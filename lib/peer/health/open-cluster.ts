import type { Reporter } from '../../common/warnings.js'
import { defaultConfig } from '../../gossip/config.js'
import { isLoopback } from '../../net/address/address.js'
import type { Settings } from '../option-checks.js'

/**
 * Warns if other machines can reach the peer and its cluster has neither a custom name nor a key. Two such clusters
 * merge permanently if one of them reuses the address of a dead peer from the other.
 */
export function warnIfClusterIsOpen({ bind, security, transport, gossip }: Settings, reporter: Reporter): void {
  const isIsolated = isLoopback(bind) || security !== undefined || gossip.cluster !== defaultConfig.cluster
  if (isIsolated || transport !== undefined) return
  const cause =
    'cluster should be set to a unique name when other machines can reach the peer, got the default ' +
    `${JSON.stringify(gossip.cluster)} without network or tls: two such clusters merge if they ever connect`
  reporter.report({ code: 'ERR_OPTION', subject: 'open cluster', cause })
}
