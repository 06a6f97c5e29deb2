/** Node.js keeps these settings for each thread, and gives a new thread those of the command line. */
import * as dns from 'node:dns'
import * as net from 'node:net'
import { authorityStore } from '../authorities.js'

export interface NetworkDefaults {
  readonly authorities: readonly string[] | undefined
  readonly dnsOrder: ReturnType<typeof dns.getDefaultResultOrder> | undefined
  /** Whether a connection tries the addresses of both families, and how long it tries each. */
  readonly triesFamilies: boolean | undefined
  readonly familyMs: number | undefined
}

/** The settings of this thread. A setting is undefined if the runtime lacks it. */
export function networkDefaults(): NetworkDefaults {
  return {
    authorities: authorityStore.setDefaultCACertificates && authorityStore.getCACertificates?.(),
    dnsOrder: dns.getDefaultResultOrder?.(),
    triesFamilies: net.getDefaultAutoSelectFamily?.(),
    familyMs: net.getDefaultAutoSelectFamilyAttemptTimeout?.(),
  }
}

/** Sets only those that differ: with `--use-openssl-ca`, the list of authorities lacks those that OpenSSL trusts. */
export function adoptNetworkDefaults({ authorities, dnsOrder, triesFamilies, familyMs }: NetworkDefaults): void {
  const own = networkDefaults()
  if (authorities !== undefined && authorities.join() !== own.authorities?.join()) {
    authorityStore.setDefaultCACertificates?.(authorities)
  }
  if (dnsOrder !== undefined && dnsOrder !== own.dnsOrder) dns.setDefaultResultOrder(dnsOrder)
  if (triesFamilies !== undefined && triesFamilies !== own.triesFamilies) net.setDefaultAutoSelectFamily(triesFamilies)
  if (familyMs !== undefined && familyMs !== own.familyMs) net.setDefaultAutoSelectFamilyAttemptTimeout(familyMs)
}
