/** Explains TLS errors that occur because the application has replaced the default certificate authorities (CAs). */
import * as tls from 'node:tls'
import { errorCodeOf } from '../common/thrown.js'

type CaSource = 'default' | 'bundled' | 'system' | 'extra'

/** The `tls` functions for the default CAs. Both are available since Node.js 22.19 and 24.5. */
export const caStore = tls as {
  readonly getCACertificates?: (source?: CaSource) => string[]
  readonly setDefaultCACertificates?: (certificates: readonly string[]) => void
}

/** OpenSSL's error codes for a certificate chain that doesn't lead to a trusted CA. */
const untrustedCodes = new Set<unknown>([
  'DEPTH_ZERO_SELF_SIGNED_CERT',
  'SELF_SIGNED_CERT_IN_CHAIN',
  'UNABLE_TO_GET_ISSUER_CERT',
  'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
  'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
])

/**
 * Explains a TLS error on a connection that uses the default CAs, and suggests a fix. Returns undefined unless the
 * error may be due to the application having replaced those CAs.
 */
export function explainUntrustedCert(error: unknown): string | undefined {
  if (!untrustedCodes.has(errorCodeOf(error)) || !hasRemovedDefaultCas()) return undefined
  // Strip the advice to use --use-system-ca that Node.js appends, because the application's list overrides that flag.
  const [failure] = (error as Error).message.split(';')
  return (
    `${failure}: the program has replaced the default certificate authorities with tls.setDefaultCACertificates(), ` +
    "and none in its list verifies the server; add the server's authority to that list before openQueue()"
  )
}

/** Whether this thread no longer trusts a CA that Node.js trusted at startup. */
function hasRemovedDefaultCas(): boolean {
  if (caStore.setDefaultCACertificates === undefined) return false
  const flags = [...process.execArgv, ...(process.env['NODE_OPTIONS'] ?? '').split(/[\s"]+/)]
  const [present, extra] = [getCaCertificates('default'), getCaCertificates('extra')]
  // With --use-openssl-ca, Node.js doesn't list OpenSSL's CAs, and setting any CA list replaces them. So any difference
  // from the extra CAs means that they were replaced.
  if (flags.includes('--use-openssl-ca')) return present.join() !== extra.join()
  const usesSystem = flags.includes('--use-system-ca') || process.env['NODE_USE_SYSTEM_CA'] === '1'
  return [...getCaCertificates('bundled'), ...extra, ...(usesSystem ? getCaCertificates('system') : [])].some(
    (it) => !present.includes(it),
  )
}

/** Returns the CA certificates from a source, with whitespace removed because line breaks differ between sources. */
function getCaCertificates(source: CaSource): string[] {
  return caStore.getCACertificates?.(source).map((pem) => pem.replaceAll(/\s/g, '')) ?? []
}
