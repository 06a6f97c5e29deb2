/** Node.js keeps these settings for each thread, and gives a new thread those of the command line. */
import * as dns from 'node:dns'
import * as net from 'node:net'
import { caStore } from '../authorities.js'

export interface NetworkDefaults {
  readonly caCertificates: readonly string[] | undefined
  readonly dnsOrder: ReturnType<typeof dns.getDefaultResultOrder> | undefined
  /** Whether a connection tries the addresses of both families, and how long it tries each. */
  readonly autoSelectFamily: boolean | undefined
  readonly familyAttemptTimeoutMs: number | undefined
}

/** The settings of this thread. A setting is undefined if the runtime lacks it. */
export function getNetworkDefaults(): NetworkDefaults {
  return {
    caCertificates: caStore.setDefaultCACertificates && caStore.getCACertificates?.(),
    dnsOrder: dns.getDefaultResultOrder?.(),
    autoSelectFamily: net.getDefaultAutoSelectFamily?.(),
    familyAttemptTimeoutMs: net.getDefaultAutoSelectFamilyAttemptTimeout?.(),
  }
}

/** Sets only those that differ: with `--use-openssl-ca`, the list of authorities lacks those that OpenSSL trusts. */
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
