/**
 * Network settings that Node.js keeps per thread. A new thread gets the command-line values instead of inheriting
 * these.
 */
import * as dns from 'node:dns'
import * as net from 'node:net'
import { caStore } from '../authorities.js'

export interface NetworkDefaults {
  readonly caCertificates: readonly string[] | undefined
  readonly dnsOrder: ReturnType<typeof dns.getDefaultResultOrder> | undefined
  /**
   * Whether a connection tries both IPv4 and IPv6 addresses. `familyAttemptTimeoutMs` is how long it tries each
   * address.
   */
  readonly autoSelectFamily: boolean | undefined
  readonly familyAttemptTimeoutMs: number | undefined
}

/** Returns this thread's settings. A setting is undefined if the runtime doesn't support it. */
export function getNetworkDefaults(): NetworkDefaults {
  return {
    caCertificates: caStore.setDefaultCACertificates && caStore.getCACertificates?.(),
    dnsOrder: dns.getDefaultResultOrder?.(),
    autoSelectFamily: net.getDefaultAutoSelectFamily?.(),
    familyAttemptTimeoutMs: net.getDefaultAutoSelectFamilyAttemptTimeout?.(),
  }
}

/**
 * Applies the parent thread's network settings, but only those that differ from this thread's. Setting an unchanged CA
 * list isn't harmless: with `--use-openssl-ca`, the list omits the CAs that OpenSSL trusts, so setting it would remove
 * them.
 */
export function applyNetworkDefaults({
  caCertificates,
  dnsOrder,
  autoSelectFamily,
  familyAttemptTimeoutMs,
}: NetworkDefaults): void {
  const own = getNetworkDefaults()
  if (caCertificates !== undefined && caCertificates.join() !== own.caCertificates?.join()) {
    caStore.setDefaultCACertificates?.(caCertificates)
  }
  if (dnsOrder !== undefined && dnsOrder !== own.dnsOrder) dns.setDefaultResultOrder(dnsOrder)
  if (autoSelectFamily !== undefined && autoSelectFamily !== own.autoSelectFamily)
    net.setDefaultAutoSelectFamily(autoSelectFamily)
  if (familyAttemptTimeoutMs !== undefined && familyAttemptTimeoutMs !== own.familyAttemptTimeoutMs)
    net.setDefaultAutoSelectFamilyAttemptTimeout(familyAttemptTimeoutMs)
}
